//! Runs the tools of `run_code`. The core calls the runner, and decides which calls are made.

use std::collections::BTreeMap;
use std::fmt;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use quorate_types::worker_stream::Language;
use quorate_worker::{Ask, CodeError, ToolCall, Verdict, WorkflowFailure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{StepOptions, value_of};
use crate::worker_loop::failure::JobError;
use crate::worker_loop::job::Job;

/// A tool's failure is final for the code, so no later attempt can make up for a short outage.
const TOOL_RETRIES: u32 = 3;

type ToolFuture<'a> = BoxFuture<'a, Result<Value, JobError>>;

struct Tool<'a> {
    /// Fails if the arguments do not fit the function.
    check: fn(Vec<Value>) -> Result<(), JobError>,
    function: Box<dyn Fn(Vec<Value>) -> ToolFuture<'a> + Send + Sync + 'a>,
}

/// The code for [`Job::run_code`], with the tools that it may call.
#[must_use]
pub struct Code<'a> {
    spec: quorate_worker::Code,
    tools: BTreeMap<String, Tool<'a>>,
    options: StepOptions,
}

impl fmt::Debug for Code<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.spec.fmt(f)
    }
}

impl<'a> Code<'a> {
    /// Code without tools.
    pub fn new(language: Language, source: impl Into<String>) -> Self {
        let spec = quorate_worker::Code {
            language,
            source: source.into(),
            tools: Vec::new(),
            approve: Vec::new(),
            once: Vec::new(),
        };
        let options = StepOptions::default().retries(TOOL_RETRIES);
        Self { spec, tools: BTreeMap::new(), options }
    }

    /// Gives the code an async function of this name. `function` gets the call's arguments as a tuple
    /// or a `Vec`, in which Python's keyword arguments are one last object.
    ///
    /// The code gets the message of a [`JobError::permanent`]. Of any other error, it learns only that
    /// the tool has failed.
    pub fn tool<A, T, F>(
        mut self,
        name: impl Into<String>,
        function: impl Fn(A) -> F + Send + Sync + 'a,
    ) -> Self
    where
        A: DeserializeOwned,
        T: Serialize,
        F: Future<Output = Result<T, JobError>> + Send + 'a,
    {
        let call = move |arguments| -> ToolFuture<'a> {
            let called = decode_arguments(arguments).map(&function);
            async move { encode_result(&called?.await?) }.boxed()
        };
        let check = |arguments| decode_arguments::<A>(arguments).map(drop);
        let tool = Tool { check, function: Box::new(call) };

        let name: String = name.into();
        if self.tools.insert(name.clone(), tool).is_none() {
            self.spec.tools.push(name);
        }
        self
    }

    /// Makes each call of this tool wait for a signal of its own, which only the JSON `true` approves.
    /// An event of the type `approval` has the `signal`, the `tool` and its `args`.
    pub fn approve(mut self, tool: impl Into<String>) -> Self {
        self.spec.approve.push(tool.into());
        self
    }

    /// Makes each call of this tool a step that [runs at most once](StepOptions::once).
    pub fn once(mut self, tool: impl Into<String>) -> Self {
        self.spec.once.push(tool.into());
        self
    }

    /// Sets the options of the tools' steps, which by default have three retries. A tool that runs
    /// [once](Self::once) has none.
    pub const fn step_options(mut self, options: StepOptions) -> Self {
        self.options = options;
        self
    }
}

/// The end of the code of [`Job::run_code`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CodeResult {
    /// The code's value, which is null after an error.
    pub value: Value,
    /// The text that the code has printed.
    pub printed: String,
    /// The exception or the limit that has stopped the code.
    pub error: Option<CodeError>,
}

impl Job {
    /// Runs code that is not trusted, such as a model's, in a sandbox that has only its tools. Each
    /// tool call is a step, and concurrent calls run in parallel. An error in the code, or a limit, is
    /// a part of the result. The namespace needs `quorate agent install-runner`.
    ///
    /// ```no_run
    /// # use quorate_client::{Code, Job, JobError, Language};
    /// async fn plan(job: Job) -> Result<String, JobError> {
    ///     let code = Code::new(Language::Python, job.text()?)
    ///         .tool("price", |(item,): (String,)| async move { Ok(item.len()) })
    ///         .tool("refund", |(order, cents): (u64, u32)| async move { Ok((order, cents)) })
    ///         .approve("refund");
    ///
    ///     let result = job.run_code("plan", code).await?;
    ///     Ok(result.error.map_or(result.value.to_string(), |error| error.to_string()))
    /// }
    /// ```
    pub async fn run_code(
        &self,
        name: impl Into<String>,
        code: Code<'_>,
    ) -> Result<CodeResult, JobError> {
        let Code { spec, tools, options } = code;
        let mut verdict = self.verdict(name.into(), Ask::Code(Box::new(spec))).await?;

        while let Some(next) = verdict.next {
            let calls = verdict.calls.iter().map(|call| self.call_tool(call, &tools, options));
            join_all(calls).await.into_iter().collect::<Result<(), _>>()?;
            verdict = self.verdict(next, Ask::NextRound).await?;
        }

        // Python has larger integers, and a rounded one would be a wrong result.
        if verdict.value.take_if(|value| value.has_wide_integer()).is_some() {
            let message = "return an integer beyond 64 bits as a string".to_owned();
            verdict.error = Some(CodeError::limit(message));
        }

        let value = serde_json::from_str(verdict.value.as_ref().map_or("null", |it| it.text()))?;
        Ok(CodeResult { value, printed: verdict.printed, error: verdict.error })
    }

    async fn verdict(&self, name: String, ask: Ask) -> Result<Verdict, JobError> {
        Ok(value_of(self.await_entry(name, ask).await)?.json()?)
    }

    async fn call_tool(
        &self,
        call: &ToolCall,
        tools: &BTreeMap<String, Tool<'_>>,
        options: StepOptions,
    ) -> Result<(), JobError> {
        // Earlier code may have recorded the call.
        let gone = || JobError::permanent("the tool no longer exists");
        let tool = || tools.get(&call.tool).ok_or_else(gone);

        if let Some((step, signal)) = call.check.as_ref().zip(call.signal.as_ref()) {
            let check = || async { (tool()?.check)(arguments_of(call)?) };
            let fits = has_succeeded(self.step(step, check).await)?;
            if !fits || !self.signal(signal).await?.json::<bool>()? {
                return Ok(());
            }
        }

        let function = || async { (tool()?.function)(arguments_of(call)?).await };
        let options = if call.once { options.retries(0).once() } else { options };
        has_succeeded(self.step_with(&call.step, options, function).await).map(drop)
    }
}

/// The core passes a step's result or failure to the code. Any other error is the handler's.
fn has_succeeded<T>(outcome: Result<T, JobError>) -> Result<bool, JobError> {
    let Err(error) = outcome else { return Ok(true) };
    let has_step_failed = matches!(error.workflow_failure(), Some(WorkflowFailure::Step { .. }));
    if has_step_failed { Ok(false) } else { Err(error) }
}

fn arguments_of(call: &ToolCall) -> Result<Vec<Value>, JobError> {
    if call.arguments.has_wide_integer() || call.keywords.has_wide_integer() {
        let message = "the arguments do not fit: pass an integer beyond 64 bits as a string";
        return Err(JobError::permanent(message));
    }

    let mut arguments: Vec<Value> = serde_json::from_str(call.arguments.text())?;
    let keywords: Map<String, Value> = serde_json::from_str(call.keywords.text())?;

    if !keywords.is_empty() {
        arguments.push(Value::Object(keywords));
    }
    Ok(arguments)
}

fn decode_arguments<A: DeserializeOwned>(arguments: Vec<Value>) -> Result<A, JobError> {
    // Serde reads the empty tuple from null.
    if arguments.is_empty()
        && let Ok(unit) = serde_json::from_value(Value::Null)
    {
        return Ok(unit);
    }

    serde_json::from_value(Value::Array(arguments))
        .map_err(|defect| JobError::permanent(format!("the arguments do not fit: {defect}")))
}

fn encode_result(result: &impl Serialize) -> Result<Value, JobError> {
    serde_json::to_value(result).map_err(|defect| {
        JobError::permanent(format!("the tool has run, but its result is not JSON: {defect}"))
    })
}
