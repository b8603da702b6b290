//! The Rust worker of `tests/code`. It runs the code in a task's input, with the tools of a server.

use std::env;
use std::error::Error;

use quorate_client::{Client, ClientOptions, Code, Job, JobError, Language, Worker};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const TOOLS: [&str; 5] = ["order", "price", "stock", "refund", "notify"];

#[derive(Deserialize)]
struct Input {
    language: String,
    source: String,
}

async fn call_tool(name: &str, arguments: Vec<Value>) -> Result<Value, JobError> {
    let body = Value::from(arguments).to_string();
    let request = format!("POST /{name} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());

    let mut server = TcpStream::connect(env::var("TOOLS_HOST")?).await?;
    let mut response = String::new();
    server.write_all(request.as_bytes()).await?;
    server.read_to_string(&mut response).await?;

    let (_head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    let answer: Value = serde_json::from_str(body)?;
    match answer["error"].as_str() {
        Some(error) => Err(JobError::permanent(error)),
        None => Ok(answer["value"].clone()),
    }
}

async fn run(job: Job) -> Result<String, JobError> {
    let Input { language, source } = job.json()?;
    let language = if language == "python" { Language::Python } else { Language::JavaScript };

    let mut code = Code::new(language, source);
    for name in TOOLS {
        code = code.tool(name, move |arguments| call_tool(name, arguments));
    }
    let result = job.run_code("plan", code.approve("refund")).await?;

    let error = result.error.map(|error| error.to_string());
    Ok(json!({ "value": result.value, "printed": result.printed, "error": error }).to_string())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let urls = env::var("QUORATE_URL")?;
    let token = Some(env::var("QUORATE_TOKEN")?);
    let options = ClientOptions::new(urls.split(',').map(str::to_owned), token);
    let client = Client::with_ca(options, &std::fs::read(env::var("QUORATE_CA_CERT")?)?)?;

    let worker = Worker::new(client).namespace(env::var("QUORATE_NAMESPACE")?).task("code", run);
    Ok(worker.run().await?)
}
