//! The README's tour, the manual's complete flow and the demo.

mod complete_flow;
mod demo;
mod readme;
