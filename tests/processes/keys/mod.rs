//! Linearizable keys with their locks and elections, and gossip keys.

mod gossip;
mod linearizable;
mod sequences;
