//! Routes a request to the server that has its prompt cached, as specified in `README.md`. The logic
//! is in the SDK, so that other policies can use it.

quorate_sdk::export_routing!(quorate_sdk::routing::PrefixCache);
