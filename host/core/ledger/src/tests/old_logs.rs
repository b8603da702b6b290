//! Logs that were written below feature level 27 replay as they always did. No cluster proposes
//! these commands or serves under these rules any more, but a stored log may hold them.

mod command_levels;
mod digests;
mod first_level;
mod rules;
mod superseded;
