//! Reads a session's state as clients see it: each list as one value, without its segments.
//!
//! A long list takes several pages, from its latest segment to its head. An append changes none of
//! the segments behind the first page, so the result is the list as it was at that page.

use std::borrow::Cow;
use std::collections::{BTreeMap, btree_map};

use bytes::Bytes;

use super::StateQuery;
use crate::error::RequestError;
use crate::id::Digest;
use crate::session::StatePage;
use crate::state_list::{self, is_segment, key_range, list_end, unfinished_list};
use crate::task::Payload;

/// The times that a read starts over because a turn has replaced a list between two of its pages.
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
                return Ok(StatePage { version: None, ..page });
            }
        }
        Err(RequestError::Unavailable("the state changes faster than it can be read".to_owned()))
    }

    /// Checks that items can be appended to a key: it has a list, or no value.
    pub async fn check_list(&self, key: &str) -> Result<(), RequestError> {
        let page = (self.page)(StateQuery::Key(key.to_owned())).await?;
        // The head was checked when it got its first segment.
        let is_unchecked = segments(&page, key).next().is_none();
        let Some(head) = page.values.get(key).filter(|_head| is_unchecked) else { return Ok(()) };

        let head = self.load(head).await?;
        if state_list::is_list(&head) { Ok(()) } else { Err(not_a_list(key)) }
    }

    async fn value(&self, key: &str, last: Option<usize>) -> Try<StatePage> {
        let page = (self.page)(StateQuery::Key(key.to_owned())).await?;
        let is_whole = last.is_none() && segments(&page, key).next().is_none();
        if is_whole || page.values.is_empty() {
            return Ok(Some(page));
        }

        let Some(list) = self.list(key, &page, last).await? else { return Ok(None) };
        Ok(Some(StatePage { values: [(key.to_owned(), list)].into(), cursor: None, ..page }))
    }

    async fn values(&self, after: &str) -> Try<StatePage> {
        let page = (self.page)(StateQuery::After(after.to_owned())).await?;

        let mut values = BTreeMap::new();
        for key in page.values.keys().filter(|key| !is_segment(key)) {
            let Some(value) = self.listed_value(key, &page).await? else { return Ok(None) };
            values.insert(key.clone(), value);
        }

        // The next page needs none of a list that this page or an earlier one has had.
        let past_list = page.cursor.as_deref().and_then(unfinished_list).map(list_end);
        Ok(Some(StatePage { values, cursor: past_list.or(page.cursor), ..page }))
    }

    /// The whole value of a key that a page has.
    async fn listed_value(&self, key: &str, page: &StatePage) -> Try<Payload> {
        if segments(page, key).next().is_some() {
            return self.list(key, page, None).await;
        }

        let head = &page.values[key];
        if page.cursor.as_ref().is_none_or(|cursor| !key_range(key).contains(cursor)) {
            return Ok(Some(head.clone()));
        }

        // The page has ended before any segments that the key may have.
        let Some(mut later) = self.value(key, None).await? else { return Ok(None) };
        Ok(later.values.remove(key).filter(|value| later.offset == page.offset || value == head))
    }

    /// Reads a list, or its `last` items, from the page with its latest segment on.
    async fn list(&self, key: &str, first: &StatePage, last: Option<usize>) -> Try<Payload> {
        let mut tail = Tail { key, parts: Vec::new(), missing: last };
        let mut head = first.values.get(key).cloned();
        let mut page = Cow::Borrowed(first);
        loop {
            for (_stored, segment) in segments(&page, key) {
                if !tail.is_complete() {
                    tail.prepend(self.load(segment).await?)?;
                }
            }
            if tail.is_complete() {
                return tail.into_value().map(Some);
            }

            let cursor = page.cursor.clone().filter(|cursor| unfinished_list(cursor) == Some(key));
            let Some(cursor) = cursor else { break };
            let next = (self.page)(StateQuery::After(cursor)).await?;
            if !continues(first, &next) {
                return Ok(None);
            }
            head = head.or_else(|| next.values.get(key).cloned());
            page = Cow::Owned(next);
        }

        let Some(head) = head else { return Ok(None) };
        tail.prepend(self.load(&head).await?)?;
        tail.into_value().map(Some)
    }

    async fn load(&self, value: &Payload) -> Result<Bytes, RequestError> {
        match value {
            Payload::Inline(bytes) => Ok(bytes.clone()),
            Payload::Blob { digest, size } => (self.blob)(*digest, *size).await,
        }
    }
}

/// The segments of a list in a page, the latest first.
fn segments<'a>(page: &'a StatePage, key: &str) -> btree_map::Range<'a, String, Payload> {
    page.values.range(state_list::segment_prefix(key)..list_end(key))
}

/// Whether a later page has the segments that followed the first one when that was read.
fn continues(first: &StatePage, later: &StatePage) -> bool {
    let has_only_grown = first
        .version
        .zip(later.version)
        .is_some_and(|(first, later)| (later.grown_since..=later.read_at).contains(&first.read_at));
    has_only_grown || later.offset == first.offset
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
