//! Delays every message by a fixed number of messages.

use super::Tools;
use crate::message::Message;

const LATE: usize = 12;

pub(super) fn says(tools: &mut Tools<'_>) -> Vec<Message> {
    let place = tools.said.len().checked_sub(LATE);
    place.and_then(|place| tools.said.get(place)).cloned().into_iter().collect()
}
