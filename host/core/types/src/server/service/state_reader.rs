//! Reads a session's state as clients see it: each list as one value, without its segments.

use bytes::Bytes;

use super::StateQuery;
use crate::error::RequestError;
use crate::id::Digest;
use crate::session::StatePage;
use crate::state_list::{self, is_segment, key_range, segment_prefix};
use crate::task::Payload;

/// The times that a read starts over because a turn has ended between two of its pages.
const TRIES_MAX: usize = 16;

/// Has a function that reads a page of stored values, and one that reads a blob.
#[derive(Debug)]
pub struct StateReader<P, B> {
    /// Reads a page.
    pub page: P,
    /// Reads a blob of a known size.
    pub blob: B,
}

/// `None` means that the state has changed during the read.
type Try<T> = Result<Option<T>, RequestError>;

impl<P, B, PageFuture, BlobFuture> StateReader<P, B>
where
    P: Fn(StateQuery) -> PageFuture + Sync,
    B: Fn(Digest, u64) -> BlobFuture + Sync,
    PageFuture: Future<Output = Result<StatePage, RequestError>> + Send,
    BlobFuture: Future<Output = Result<Bytes, RequestError>> + Send,
{
    /// Reads a page. With `last`, a single key's value must be a list, and is cut to its last items.
    pub async fn read(
        &self,
        query: &StateQuery,
        last: Option<usize>,
    ) -> Result<StatePage, RequestError> {
        for _try in 0..TRIES_MAX {
            let page = match query {
                StateQuery::Key(key) => self.value(key, last).await?,
                StateQuery::After(after) => self.values(after).await?,
            };
            if let Some(page) = page {
                return Ok(page);
            }
        }
        Err(RequestError::Unavailable("the state changes faster than it can be read".to_owned()))
    }

    /// Checks that items can be appended to a key: it has a list, or no value.
    pub async fn check_list(&self, key: &str) -> Result<(), RequestError> {
        let page = (self.page)(StateQuery::Key(key.to_owned())).await?;
        // The head was checked when it got its first segment.
        let has_segments = page.values.len() > 1;
        let Some(head) = page.values.get(key).filter(|_head| !has_segments) else { return Ok(()) };

        let head = self.load(head).await?;
        if state_list::is_list(&head) { Ok(()) } else { Err(not_a_list(key)) }
    }

    async fn value(&self, key: &str, last: Option<usize>) -> Try<StatePage> {
        let mut page = (self.page)(StateQuery::Key(key.to_owned())).await?;
        let is_whole = page.values.len() <= 1 && page.cursor.is_none() && last.is_none();
        let Some(head) = page.values.get(key).filter(|_head| !is_whole).cloned() else {
            return Ok(Some(page));
        };

        let offset = page.offset;
        let prefix = segment_prefix(key);
        let mut tail = Tail { key, parts: Vec::new(), missing: last };
        loop {
            for (stored, segment) in &page.values {
                if stored.starts_with(&prefix) && !tail.is_complete() {
                    tail.prepend(self.load(segment).await?)?;
                }
            }

            let cursor = page.cursor.take().filter(|cursor| cursor.starts_with(&prefix));
            let Some(cursor) = cursor.filter(|_cursor| !tail.is_complete()) else { break };
            page = (self.page)(StateQuery::After(cursor)).await?;
            if page.offset != offset {
                return Ok(None);
            }
        }
        if !tail.is_complete() {
            tail.prepend(self.load(&head).await?)?;
        }

        page.values = [(key.to_owned(), tail.into_value()?)].into();
        Ok(Some(page))
    }

    async fn values(&self, after: &str) -> Try<StatePage> {
        let mut page = (self.page)(StateQuery::After(after.to_owned())).await?;

        let may_have_segments = |key: &&String| {
            let range = key_range(key);
            let ends_later = page.cursor.as_ref().is_some_and(|cursor| range.contains(cursor));
            ends_later || page.values.range(range).any(|(stored, _value)| is_segment(stored))
        };
        let keys = page.values.keys().filter(|key| !is_segment(key));
        let lists: Vec<String> = keys.filter(may_have_segments).cloned().collect();
        page.values.retain(|key, _value| !is_segment(key));

        for key in lists {
            let whole = self.value(&key, None).await?;
            let Some(whole) = whole.filter(|whole| whole.offset == page.offset) else {
                return Ok(None);
            };
            page.values.extend(whole.values);
        }

        // The next page needs none of a list that this page or an earlier one has had.
        if let Some((key, _number)) = page.cursor.as_deref().and_then(state_list::parse_segment) {
            page.cursor = Some(key_range(key).into_inner().1);
        }
        Ok(Some(page))
    }

    async fn load(&self, value: &Payload) -> Result<Bytes, RequestError> {
        match value {
            Payload::Inline(bytes) => Ok(bytes.clone()),
            Payload::Blob { digest, size } => (self.blob)(*digest, *size).await,
        }
    }
}

/// The end of a list, as far as it has been read.
struct Tail<'a> {
    key: &'a str,
    /// JSON arrays, the latest first.
    parts: Vec<Bytes>,
    /// The items that are still wanted, or `None` for all.
    missing: Option<usize>,
}

impl Tail<'_> {
    /// At least one part is read, so that a value that is no list is noticed.
    fn is_complete(&self) -> bool {
        self.missing == Some(0) && !self.parts.is_empty()
    }

    fn prepend(&mut self, mut part: Bytes) -> Result<(), RequestError> {
        if let Some(missing) = &mut self.missing {
            let items = state_list::items(&part).ok_or_else(|| not_a_list(self.key))?;
            let wanted = &items[items.len().saturating_sub(*missing)..];
            *missing -= wanted.len();
            part = state_list::join(wanted.iter().copied()).into();
        }
        self.parts.push(part);
        Ok(())
    }

    fn into_value(self) -> Result<Payload, RequestError> {
        let contents = self.parts.iter().rev().map(|part| state_list::content(part));
        let contents = contents.collect::<Option<Vec<_>>>().ok_or_else(|| not_a_list(self.key))?;
        Ok(Payload::Inline(state_list::join(contents).into()))
    }
}

fn not_a_list(key: &str) -> RequestError {
    RequestError::Invalid(format!("the state's value `{key}` is not a list"))
}
