//! The examples of `docs/guides/rust-client.md`.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate_client::{
    CallOptions, CallRequest, Client, GraphTask, Job, JobError, OutputEvent, Session,
    StepOptions, StreamSession, Worker,
};
use quorate_types::{TaskId, TaskSpec};

async fn charge_card(key: &str) -> Result<String, JobError> {
    Ok(String::new())
}

async fn refund(charge: &str) -> Result<String, JobError> {
    Ok(String::new())
}

mod first_program {
    use std::env;
    use std::time::Duration;

    use quorate_client::{CallRequest, Client, ClientOptions};
    use quorate_types::{Payload, TaskSpec};

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let options = ClientOptions::new([env::var("QUORATE_URL")?], env::var("QUORATE_TOKEN").ok());
        let client = Client::new(options)?;

        let reply = client.call(&CallRequest::new("echo", "hello")).await?;
        println!("{:?}", reply.body);

        let spec = TaskSpec {
            capabilities: vec!["echo".to_owned()],
            input: Payload::Inline("hello".into()),
            ..TaskSpec::default()
        };
        let submitted = client.submit(spec).await?;
        println!("{}", client.wait(submitted.id).await?.state);

        let session = client.connect_stream().await?;
        let lock = session.lock("default", "app/deploy", Duration::from_secs(10)).await?;
        session.put("default", "app/config", "hello".into()).await?;
        lock.release().await?;
        Ok(())
    }
}

async fn running_a_worker(client: Client) -> Result<(), Box<dyn Error>> {
    let worker = Worker::new(client);
    let worker = worker.task("shout", |job: Job| async move { Ok(job.text()?.to_uppercase()) });
    worker.run().await?;
    Ok(())
}

fn streaming_a_result(worker: Worker) -> Worker {
    worker.task("count", |job: Job| async move {
        for n in 1..=10 {
            job.write(format!("{n}\n")).await?;
            job.progress(f64::from(n) / 10.0, "counting")?;
        }
        Ok("done")
    })
}

async fn reading_a_reply(client: Client) -> Result<(), Box<dyn Error>> {
    let call = CallRequest::new("count", "");
    let mut reply = client.call_stream(&call).await?;
    while let Some(chunk) = reply.next().await {
        println!("{:?}", chunk?);
    }
    Ok(())
}

async fn following_a_task(client: Client, id: TaskId) -> Result<(), Box<dyn Error>> {
    let mut output = client.follow(id).await?;
    while let Some(event) = output.next().await {
        if let OutputEvent::Chunk { data, .. } = event? {
            print!("{}", String::from_utf8_lossy(&data));
        }
    }
    Ok(())
}

fn describing_a_worker(worker: Worker, queue: Arc<AtomicU32>) {
    let worker = worker.label("zone", "a").weight(2);
    let worker = worker.metrics(move || [("queue", f64::from(queue.load(Ordering::Relaxed)))]);
}

async fn routing_a_call(client: Client) -> Result<(), Box<dyn Error>> {
    let options = CallOptions::default().label("tier", "gold").cost(900);
    client.call_with(&CallRequest::new("chat", "hello"), &options).await?;
    Ok(())
}

async fn routing_a_task(client: Client, spec: TaskSpec) -> Result<(), Box<dyn Error>> {
    use quorate_client::TaskRouting as _;

    client.submit(spec.with_routing_key("session-7").with_cost(900)).await?;
    Ok(())
}

async fn serving_a_workflow(client: Client) -> Result<(), Box<dyn Error>> {
    async fn order(job: Job) -> Result<String, JobError> {
        let key = job.key("charge")?;
        let charge: String = job.step("charge", || charge_card(&key)).await?;
        let mut parts = Vec::new();
        for (i, item) in job.json::<Vec<String>>()?.into_iter().enumerate() {
            parts.push(job.spawn(format!("ship/{i}"), "ship", item)?);
        }
        job.all(&parts).await?;
        if job.signal_within("approval", Duration::from_secs(86_400)).await?.is_none() {
            return job.step("refund", || refund(&charge)).await;
        }
        job.sleep("cool-off", Duration::from_secs(3600)).await?;
        Ok("done".to_owned())
    }

    let worker = Worker::new(client);
    worker.task("order", order).run().await?;
    Ok(())
}

async fn retrying_a_step(job: Job, key: String) -> Result<(), JobError> {
    let options = StepOptions::default().retries(8).backoff(Duration::from_secs(1));
    let options = options.timeout(Duration::from_secs(30));
    let charge: String = job.step_with("charge", options, || charge_card(&key)).await?;
    Ok(())
}

async fn routing_a_child(job: Job) -> Result<(), JobError> {
    use quorate_client::TaskRouting as _;

    let spec = job.child_spec("ship", "book")?.with_routing_key("warehouse-1");
    let child = job.spawn_spec("ship", spec)?;
    child.await?;
    Ok(())
}

async fn joining(job: Job, key: String) -> Result<(), JobError> {
    let charge = job.step("charge", || charge_card(&key));
    let approval = job.signal("approval");
    let (charge, approval): (String, _) = tokio::try_join!(charge, approval)?;
    Ok(())
}

async fn compensating(job: Job, key: String) -> Result<(), JobError> {
    let paid = async {
        job.step("charge", || charge_card(&key)).await?;
        job.signal("approval").await
    };
    let approval = paid.await;
    if approval.as_ref().is_err_and(JobError::is_cancelled) {
        job.step("undo", || refund(&key)).await?;
    }
    let approval = approval?;
    Ok(())
}

async fn locking(job: Job, session: StreamSession, key: String) -> Result<(), JobError> {
    job.step("charge", || async {
        let lock = session.lock("default", "account/7", Duration::from_secs(10)).await?;
        let charge = charge_card(&key).await?;
        lock.release().await?;
        Ok(charge)
    }).await?;
    Ok(())
}

async fn submitting_a_graph(client: Client) -> Result<(), Box<dyn Error>> {
    let spec = |name: &str| TaskSpec { capabilities: vec![name.into()], ..TaskSpec::default() };
    let fetch = GraphTask::new("fetch", spec("fetch"));
    let index = GraphTask::new("index", spec("index")).after("fetch");
    let submitted = client.submit_graph(vec![fetch, index]).await?;
    println!("{:?}", client.wait(submitted.tasks["index"]).await?.result);
    Ok(())
}

async fn serving_a_session(client: Client) -> Result<(), Box<dyn Error>> {
    async fn chat(job: Job, message: String) -> Result<String, JobError> {
        let reply = job.step("model", || async {
            let reply = message.to_uppercase();
            reply.split_inclusive(' ').try_for_each(|word| job.emit(word))?;
            Ok(reply)
        }).await?;

        job.state().append("history", &message)?;
        job.state().append("history", &reply)?;
        Ok(reply)
    }

    let worker = Worker::new(client);
    worker.session("chat", chat).run().await?;
    Ok(())
}

async fn changing_state(job: Job) -> Result<(), JobError> {
    let count = job.state().get::<u32>("count").await?.unwrap_or(0) + 1;
    job.state().set("count", &count)?;
    Ok(())
}

async fn sending_from_a_task(job: Job, message: String) -> Result<(), JobError> {
    job.send("audit", "log", "customer-42", &message).await?;
    job.send_after("remind", "chat", "customer-42", "still there?", Duration::from_secs(86_400)).await?;
    Ok(())
}

async fn sending_and_reading(client: Client) -> Result<(), Box<dyn Error>> {
    use quorate_client::EventJson as _;
    use quorate_types::task_event::{TaskEvent, TaskEventKind};

    let chat = client.session("chat", "customer-42");
    let turn = chat.send("hello there").await?.id;

    let mut shown: Vec<TaskEvent> = Vec::new();
    let mut events = client.task_events(turn, 0, true).await?;
    while let Some(event) = events.next().await.transpose()? {
        if event.kind == TaskEventKind::Data {
            println!("{}", event.json::<String>()?);
            shown.push(event);
        } else {
            shown.retain(|earlier| !event.drops(earlier.offset));
        }
    }

    let history: Option<Vec<String>> = chat.state("history").await?;
    Ok(())
}

async fn issuing_a_ticket(chat: Session) -> Result<(), Box<dyn Error>> {
    use quorate_types::ticket::{TicketRequest, TicketVerb};

    let request = TicketRequest::new([TicketVerb::Events, TicketVerb::Send]);
    let token = chat.ticket(&request).await?.token;
    Ok(())
}
