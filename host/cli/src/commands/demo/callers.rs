//! The demo's calls: a continuous background load during the faults, and the final 1,000 queries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use code_index_format::PostingsReader;
use quorate_types::Digest;
use tokio::task::JoinSet;

use super::context::Demo;
use super::oracle;

pub(crate) const CALLERS: usize = 40;
/// Completed tasks that make up the small warm-up index.
pub(crate) const WARM_TASKS: usize = 60;
const WARM_QUERIES: usize = 200;

#[derive(Debug)]
pub(crate) struct Queries {
    pub(crate) shards: Vec<Digest>,
    pub(crate) words: Vec<Vec<u8>>,
    pub(crate) expected: Vec<Vec<(u32, u64)>>,
}

/// Builds a small index from the first completions, so that calls can run during indexing.
pub(crate) async fn warm(demo: &Demo, files: &[Bytes], seed: u64) -> anyhow::Result<Queries> {
    demo.wait_completions(WARM_TASKS.min(files.len())).await?;
    let results = demo.record().results();
    let postings = demo.postings(results).await?;
    let (shards, _stored) = demo.store_index(&postings, 2).await?;
    // Files outside the small index become empty, which keeps the file ids stable.
    let mut known = vec![Bytes::new(); files.len()];
    for bytes in &postings {
        for file in PostingsReader::new(bytes)?.files() {
            let index = usize::try_from(file.id)?;
            known[index] = files[index].clone();
        }
    }
    let words = oracle::queries(&oracle::index(&known), WARM_QUERIES, seed);
    let expected = oracle::scan(&known, &words)?;
    Ok(Queries { shards, words, expected })
}

pub(crate) async fn run_until_stopped(
    demo: Arc<Demo>,
    queries: Arc<Queries>,
    stop: Arc<AtomicBool>,
) -> anyhow::Result<()> {
    let mut callers = JoinSet::new();
    for first in 0..CALLERS {
        let (demo, queries, stop) = (Arc::clone(&demo), Arc::clone(&queries), Arc::clone(&stop));
        callers.spawn(async move {
            let mut index = first;
            while !stop.load(Ordering::Relaxed) {
                let position = index % queries.words.len();
                let (word, expected) = (&queries.words[position], &queries.expected[position]);
                demo.search_and_compare(&queries.shards, word, expected).await;
                index += CALLERS;
            }
        });
    }
    while let Some(joined) = callers.join_next().await {
        joined?;
    }
    Ok(())
}

pub(crate) async fn run_all(demo: Arc<Demo>, queries: Arc<Queries>) -> anyhow::Result<()> {
    let mut callers = JoinSet::new();
    for first in 0..CALLERS {
        let (demo, queries) = (Arc::clone(&demo), Arc::clone(&queries));
        callers.spawn(async move {
            for index in (first..queries.words.len()).step_by(CALLERS) {
                let (word, expected) = (&queries.words[index], &queries.expected[index]);
                demo.search_and_compare(&queries.shards, word, expected).await;
            }
        });
    }
    while let Some(joined) = callers.join_next().await {
        joined?;
    }
    Ok(())
}
