//! The frames of subscriptions.

use quorate_types::RequestError;
use quorate_types::service::Page;
use serde::{Deserialize, Serialize};

/// The items of one step for one peer. A frame without items only checks for lost frames.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StreamFrame {
    /// The frames with items that the sender has sent to the recipient, including this one.
    #[serde(rename = "s")]
    pub(crate) sent: u64,
    /// The recipient's `sent`, as of its latest frame that has arrived.
    #[serde(rename = "r")]
    pub(crate) received: u64,
    /// Whether the recipient must answer with a frame of its own.
    #[serde(rename = "p")]
    pub(crate) is_probe: bool,
    /// Each item with its subscription, as the reader's node numbers it.
    #[serde(rename = "i")]
    pub(crate) items: Vec<(u64, StreamItem)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StreamItem {
    /// From the leader: the next page, or the error that ends the subscription.
    #[serde(rename = "p")]
    Page(Result<Page, RequestError>),
    /// To the leader: the reader has taken pages of this total size.
    Read(u64),
    /// To the leader: the reader has gone.
    Cancel,
}
