//! The version of a worker that names none, which identifies its executable.

use std::fs::File;
use std::io::{self, Read};
use std::sync::OnceLock;

use quorate_types::Digest;

use crate::error::ClientError;

/// The part of the file that is read at a time. Linkers put the build id near the start.
const CHUNK_BYTES: u64 = 1 << 16;
/// The hexadecimal digits of a version, as in a short commit hash.
const DIGITS: usize = 12;
/// The type and the name of an ELF build id's note, little-endian. Its length precedes them.
const BUILD_ID_NOTE: &[u8] = b"\x03\0\0\0GNU\0";
/// The lengths of the build ids that linkers derive from their output.
const BUILD_ID_BYTES: [u32; 4] = [8, 16, 20, 32];

pub(super) async fn of_executable() -> Result<String, ClientError> {
    static VERSION: OnceLock<String> = OnceLock::new();
    if let Some(version) = VERSION.get() {
        return Ok(version.clone());
    }

    let read = tokio::task::spawn_blocking(|| of_file(open_executable()?)).await;
    let version = read.map_err(io::Error::other).flatten().map_err(|error| {
        let reason = format!("cannot read this executable ({error}); set `Worker::version`");
        ClientError::Setup(reason.into())
    })?;
    Ok(VERSION.get_or_init(|| version).clone())
}

fn open_executable() -> io::Result<File> {
    // Unlike its path, this is still the running program after a deploy has replaced the file.
    File::open("/proc/self/exe").or_else(|_no_proc| File::open(std::env::current_exe()?))
}

fn of_file(mut file: impl Read) -> io::Result<String> {
    let mut chunk = Vec::new();
    file.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)?;
    if let Some(id) = build_id(&chunk) {
        return Ok(short(Digest::of(id)));
    }

    let mut digest = Digest::of(&[]);
    while !chunk.is_empty() {
        chunk.extend_from_slice(&digest.0);
        digest = Digest::of(&chunk);

        chunk.clear();
        file.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)?;
    }
    Ok(short(digest))
}

/// The linker's own hash of the program, which saves reading a large file.
fn build_id(start: &[u8]) -> Option<&[u8]> {
    let start = start.strip_prefix(b"\x7fELF")?;
    let at = start.windows(BUILD_ID_NOTE.len()).position(|bytes| bytes == BUILD_ID_NOTE)?;
    let length = u32::from_le_bytes(*start[..at].last_chunk()?);

    let id = start[at + BUILD_ID_NOTE.len()..].get(..length as usize)?;
    BUILD_ID_BYTES.contains(&length).then_some(id)
}

fn short(digest: Digest) -> String {
    digest.0[..DIGITS / 2].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(parts: &[&[u8]]) -> String {
        of_file(&parts.concat()[..]).expect("in memory")
    }

    #[test]
    fn version_follows_the_build_id_or_else_every_byte() {
        let header = b"\x7fELF....\x04\0\0\0\x08\0\0\0";
        let linked = |id: &[u8], rest: &[u8]| version(&[header, BUILD_ID_NOTE, id, rest]);
        assert_eq!(linked(b"11111111", b"symbols"), linked(b"11111111", b""));
        assert_ne!(linked(b"11111111", b""), linked(b"11111112", b""));

        let code = vec![7; 200_000];
        assert_eq!(version(&[&code, b"a"]), version(&[&code, b"a"]));
        assert_ne!(version(&[&code, b"a"]), version(&[&code, b"b"]));
        assert_ne!(version(&[b"a", &code]), version(&[b"b", &code]));
    }
}
