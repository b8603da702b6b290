//! The examples of `docs/guides/handlers.md`.

use std::env;

use quorate_client::{Client, ClientOptions, Job, Worker};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let urls: Vec<_> = env::var("QUORATE_URL")?.split(',').map(str::to_owned).collect();
    let client = Client::new(ClientOptions::new(urls, env::var("QUORATE_TOKEN").ok()))?;
    let worker = Worker::new(client).concurrency(4);
    worker.task("shout", |job: Job| async move { Ok(job.text()?.to_uppercase()) }).run().await?;
    Ok(())
}
