//! The fixed workflows of the conformance suite, which `host/clients/conformance/runs.py` describes.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures::TryFutureExt as _;
use futures::future::{Either, select};
use quorate_client::{Code, Job, JobError, Language, StepOptions};
use serde_json::{Value, json};

use crate::{LOCK_TTL, Settings, lock_account, obey};

/// `releases.py` edits this in a copy of the binary.
pub(crate) static RELEASE: &str = "release-a";
const HOUR: Duration = Duration::from_secs(3600);
const RECEIPTS: u32 = 10;

type Ended = Result<&'static str, JobError>;

pub(crate) struct Workflows {
    pub(crate) settings: Settings,
    pub(crate) job: Job,
}

impl Workflows {
    pub(crate) async fn run(self, name: String) -> Result<String, JobError> {
        let ended = match name.as_str() {
            "race" => self.race().await,
            "skip" => self.skip().await,
            "order" => self.order().await,
            "upload" => self.upload().await,
            "purchase" => self.purchase().await,
            "trip" => self.trip().await,
            "hasty-trip" => self.hasty_trip().await,
            "inbox" => self.inbox().await,
            "cool-off" => self.cool_off().await,
            "broken" => Err(JobError::retryable("a broken handler")),
            "quote" => self.quote().await,
            "stubborn" => self.stubborn().await,
            "receipts" => self.receipts(),
            "receipt" => self.receipt().await,
            "tender" => self.tender().await,
            "delegate" => self.delegate().await,
            "forgetful" => self.forgetful(),
            "locked-step" => self.locked_step().await,
            "locked-child" => self.locked_child().await,
            "locked-wait" => self.locked_wait().await,
            "released-lock" => self.released_lock().await,
            "values" => self.values().await,
            "count" => return self.count().await,
            "unstorable" => self.unstorable().await,
            "transfer" => return Box::pin(self.transfer()).await,
            "hasty-transfer" => Box::pin(self.hasty_transfer()).await,
            "quoted-transfer" => Box::pin(self.quoted_transfer()).await,
            "transfers" => Box::pin(self.transfers()).await,
            "plan" => return Box::pin(self.plan("refund")).await,
            "misspelt-plan" => return Box::pin(self.plan("refunds")).await,
            other => Err(JobError::permanent(format!("unknown workflow: {other}"))),
        };
        ended.map(str::to_owned)
    }

    fn has_change(&self, change: &str) -> bool {
        self.settings.change.as_deref() == Some(change)
    }

    /// The function of a step that the suite directs.
    fn directed(&self, name: &str) -> impl Future<Output = Result<(), JobError>> + use<> {
        // Unoptimised, the copies of this large future in `run` would overflow the stack.
        let directed =
            Box::pin(obey(self.settings.clone(), self.job.clone(), Some(name.to_owned())));
        async move { directed.await.map(drop) }
    }

    async fn step(&self, name: &str) -> Result<(), JobError> {
        let directed = self.directed(name);
        self.job.step(name, move || directed).await
    }

    async fn race(&self) -> Ended {
        let winner = {
            let approve = pin!(self.job.signal("approve"));
            let reject = pin!(self.job.signal("reject"));
            match select(approve, reject).await {
                Either::Left((signal, _loser)) => signal.map(|_value| "approve")?,
                Either::Right((signal, _loser)) => signal.map(|_value| "reject")?,
            }
        };

        self.step(&format!("on-{winner}")).await?;
        self.job.signal("close").await?;
        Ok(winner)
    }

    async fn skip(&self) -> Ended {
        tokio::select! {
            ended = self.step("slow") => ended?,
            signal = self.job.signal("skip") => drop(signal?),
        }
        self.step("next").await?;
        Ok("done")
    }

    async fn charge_and_ship(&self) -> Ended {
        self.step("charge").await?;
        self.job.spawn("ship", "plain", "")?.await?;
        Ok("done")
    }

    async fn order(&self) -> Ended {
        let ended = self.charge_and_ship().await;
        if ended.as_ref().is_err_and(JobError::is_cancelled) {
            self.step("refund").await?;
        }
        ended
    }

    async fn upload(&self) -> Ended {
        let uploaded = self.step("upload").await;
        self.step("tidy").await?;
        uploaded.map(|()| "done")
    }

    async fn purchase(&self) -> Ended {
        match self.ship_if_approved().await {
            Ok(true) => Ok("shipped"),
            Ok(false) => self.step("refund").await.map(|()| "refunded"),
            Err(error) => {
                if error.is_cancelled() {
                    self.step("undo").await?;
                }
                Err(error)
            }
        }
    }

    async fn ship_if_approved(&self) -> Result<bool, JobError> {
        let is_renamed = self.has_change("renamed-payment")
            || (self.has_change("guarded-payment") && self.job.patched("pay").await?);
        self.step(if is_renamed { "pay" } else { "charge" }).await?;

        let is_approved =
            self.has_change("no-approval") || self.job.signal("approval").await?.text()? == "yes";
        if is_approved {
            self.step("ship").await?;
        }
        Ok(is_approved)
    }

    async fn trip(&self) -> Ended {
        self.step(if self.has_change("renamed-payment") { "pay" } else { "charge" }).await?;

        let approval = self.job.signal("approval").await;
        if approval.as_ref().is_err_and(JobError::is_cancelled) {
            self.step("undo").await?;
        }
        approval.map(|_answer| "done")
    }

    async fn hasty_trip(&self) -> Ended {
        let book = async {
            let timeout = Duration::from_millis(300);
            if let Ok(coupon) = tokio::time::timeout(timeout, self.job.signal("coupon")).await {
                coupon?;
            }
            self.step("book").await
        };

        tokio::try_join!(self.step("quote"), book)?;
        self.trip().await
    }

    async fn inbox(&self) -> Ended {
        for number in 0..3 {
            self.job.signal(format!("message-{number}")).await?;
            self.step(&format!("store-{number}")).await?;
            if self.has_change("added-mail") {
                self.step(&format!("mail-{number}")).await?;
            }
        }
        Ok("done")
    }

    async fn cool_off(&self) -> Ended {
        if !self.has_change("no-sleep") {
            self.job.sleep("cool-off", HOUR).await?;
        }
        self.step("charge").await?;
        Ok("done")
    }

    async fn quote(&self) -> Ended {
        let others = async {
            self.step("charge").await?;
            self.step("mail").await
        };
        let (quote, others) = tokio::join!(self.step("quote"), others);
        others?;
        quote?;
        Ok("done")
    }

    async fn stubborn(&self) -> Ended {
        for number in 0..3 {
            let round = async {
                self.step(&format!("mail-{number}")).await?;
                self.job.sleep(format!("next-{number}"), HOUR).await
            };
            if let Err(error) = round.await
                && !error.is_cancelled()
            {
                return Err(error);
            }
        }
        Ok("done")
    }

    fn receipts(&self) -> Ended {
        for number in 0..RECEIPTS {
            let _receipt = self.job.spawn(format!("receipt-{number}"), "plain", "")?;
        }
        Ok("done")
    }

    async fn receipt(&self) -> Ended {
        let _receipt = self.job.spawn("receipt", "plain", "")?;
        self.step("charge").await?;
        Ok("done")
    }

    async fn tender(&self) -> Ended {
        let bids = [self.job.spawn("fast", "plain", "")?, self.job.spawn("slow", "plain", "")?];
        self.job.first(&bids).await?;
        Ok("done")
    }

    async fn delegate(&self) -> Ended {
        self.job.spawn("purchase", "workflow", "purchase")?.await?;
        Ok("done")
    }

    fn forgetful(&self) -> Ended {
        let directed = self.directed("mail");
        let _forgotten = self.job.step("mail", move || directed);
        Ok("done")
    }

    async fn locked_step(&self) -> Ended {
        let lock = lock_account(LOCK_TTL).await?;
        self.step("withdraw").await?;
        lock.release().await?;
        Ok("done")
    }

    async fn locked_child(&self) -> Ended {
        let lock = lock_account(LOCK_TTL).await?;
        self.job.spawn("withdraw", "plain", "")?.await?;
        lock.release().await?;
        Ok("done")
    }

    async fn locked_wait(&self) -> Ended {
        let _lock = lock_account(LOCK_TTL).await?;
        self.job.sleep("withdraw", HOUR).await?;
        Ok("done")
    }

    async fn released_lock(&self) -> Ended {
        lock_account(LOCK_TTL).await?.release().await?;
        self.step("withdraw").await?;
        Ok("done")
    }

    async fn values(&self) -> Ended {
        let original = (BTreeMap::from([(17_u32, 3_u32)]), BTreeSet::from([1_u8, 2]), u128::MAX);
        let value = original.clone();
        let restored = self.job.step("nested", move || async move { Ok(value) }).await?;
        if restored != original {
            return Ok("the value has changed");
        }

        self.job.signal("replay").await?;
        Ok("equal")
    }

    async fn count(&self) -> Result<String, JobError> {
        let state = self.job.state();
        let mut counts: BTreeMap<u32, u32> = state.get("counts").await?.unwrap_or_default();
        *counts.entry(17).or_default() += 1;
        state.set("counts", &counts)?;
        Ok(format!("counted {}", counts[&17]))
    }

    async fn unstorable(&self) -> Ended {
        // A pair cannot be the key of a JSON object.
        let directed = self.directed("charge");
        let charge = async move { directed.await.map(|()| BTreeMap::from([((1_u8, 2_u8), 3_u8)])) };
        if self.job.step("charge", move || charge).await.is_err() {
            self.step("charge-again").await?;
        }
        Ok("done")
    }

    async fn pay(&self, name: &str, options: StepOptions) -> Result<String, JobError> {
        let pay = || self.directed(name).map_ok(|()| "done".to_owned());
        self.job.step_with(name, options.once(), pay).await
    }

    async fn transfer(&self) -> Result<String, JobError> {
        self.step("quote").await?;
        match self.pay("pay", StepOptions::default()).await {
            Ok(receipt) => self.step("mail").await.map(|()| receipt),
            Err(cancel) if cancel.is_cancelled() => {
                self.step(&[&["undo".to_owned()], cancel.in_doubt()].concat().join("-")).await?;
                Err(cancel)
            }
            Err(_declined) => self.step("decline").await.map(|()| "declined".to_owned()),
        }
    }

    async fn hasty_transfer(&self) -> Ended {
        self.pay("pay", StepOptions::default().timeout(Duration::from_secs(30))).await?;
        Ok("done")
    }

    async fn quoted_transfer(&self) -> Ended {
        let is_first = self.job.attempt == 1;
        let quote =
            || async move { if is_first { Err(JobError::retryable("no quote")) } else { Ok(()) } };
        tokio::try_join!(self.pay("pay", StepOptions::default()), self.job.step("quote", quote))?;
        Ok("done")
    }

    async fn transfers(&self) -> Ended {
        let pay = |name| self.pay(name, StepOptions::default());
        tokio::try_join!(pay("pay-0"), pay("pay-1"))?;
        Ok("done")
    }

    async fn plan(&self, approved: &str) -> Result<String, JobError> {
        let directed = |tool: &'static str| {
            move |(item,): (String,)| self.directed(&format!("{tool}-{item}")).map_ok(|()| "done")
        };
        let code = Code::new(Language::Python, "the source")
            .tool("price", directed("price"))
            .tool("refund", directed("refund"))
            .tool("echo", |arguments: Vec<Value>| async { Ok(arguments) })
            .approve(approved)
            .once("refund")
            .step_options(StepOptions::default().retries(1).backoff(Duration::from_millis(1)));

        let result = match self.job.run_code("plan", code).await {
            Ok(result) => result,
            Err(cancel) if cancel.is_cancelled() => {
                return self.step("undo").await.and(Err(cancel));
            }
            Err(error) => return Err(error),
        };

        let error =
            result.error.map(|it| json!([it.type_name, it.message, it.line, it.to_string()]));
        Ok(json!([result.value, result.printed, error]).to_string())
    }
}
