//! Generates keys from system entropy, and reads keys and tokens from files that other users
//! cannot read.

use std::path::Path;

use quorate_types::{Digest, parse};
use zeroize::Zeroizing;

use crate::error::StartError;

/// A longer token would not fit the 64 KiB of a request's head.
const TOKEN_BYTES_MAX: usize = 60 << 10;

/// Generates a node key: a random ed25519 seed in hexadecimal.
pub fn new_key() -> String {
    Digest(entropy::<32>()).to_string()
}

/// Returns the peer id of a key in the format of [`new_key`].
pub fn peer_id_of(key: &str) -> Option<String> {
    parse::trim(key).parse::<Digest>().ok().map(|seed| quorate_transport::peer_id_of(&seed.0))
}

pub(crate) fn entropy<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    if let Err(error) = getrandom::fill(&mut bytes) {
        panic!("cannot read system entropy: {error}");
    }
    bytes
}

pub(crate) fn read_key(file: &Path) -> Result<Zeroizing<[u8; 32]>, StartError> {
    read_secret(file, |text| match parse::trim(text).parse::<Digest>() {
        Ok(seed) => Ok(Zeroizing::new(seed.0)),
        Err(_shows_the_key) => Err("a node key must be 64 hexadecimal digits".to_owned()),
    })
}

pub(crate) fn read_secret<T>(
    file: &Path,
    read: fn(&str) -> Result<T, String>,
) -> Result<T, StartError> {
    let bad = |reason: String| StartError::File { file: file.to_owned(), reason };
    refuse_open_file(file)?;
    let bytes = Zeroizing::new(std::fs::read(file).map_err(|error| bad(error.to_string()))?);
    read(&parse::text(&bytes).map_err(|error| bad(error.to_string()))?).map_err(bad)
}

/// Rejects a secret file that users outside its group can access. The group may, because that is
/// how Kubernetes mounts secrets and volumes.
pub(crate) fn refuse_open_file(file: &Path) -> Result<(), StartError> {
    use std::os::unix::fs::PermissionsExt as _;
    let bad = |reason: String| StartError::File { file: file.to_owned(), reason };
    if file.is_dir() {
        return Err(bad("it is a directory, not a file".to_owned()));
    }
    let mode =
        std::fs::metadata(file).map_err(|error| bad(error.to_string()))?.permissions().mode();
    if mode & 0o007 == 0 {
        return Ok(());
    }
    Err(bad(format!(
        "its mode is {:o}, so others can read it; run `chmod 600 {}`",
        mode & 0o777,
        file.display()
    )))
}

/// Reads a bearer token from a file that only its owner and group can read.
pub fn read_token(file: &Path) -> Result<String, StartError> {
    read_secret(file, |text| match parse::token(text).map_err(|error| error.to_string())? {
        short if short.len() < 16 => Err("a token must have at least 16 characters".to_owned()),
        long if long.len() > TOKEN_BYTES_MAX => {
            Err(format!("a token must have at most {TOKEN_BYTES_MAX} bytes"))
        }
        token => Ok(token.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_not_reported_as_a_wrong_mode() {
        let dir = tempfile::tempdir().expect("a directory");
        let message = read_token(dir.path()).expect_err("not a file").to_string();
        assert!(message.contains("a directory, not a file"), "{message}");
    }

    #[test]
    fn secrets_are_read_as_editors_save_them_and_never_echoed() {
        let file = tempfile::NamedTempFile::new().expect("a private file");
        let secret = new_key();
        let windows = format!("\u{feff}{secret}\r\n");
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [windows.as_bytes(), &utf16, format!(" {secret} \n\n").as_bytes()] {
            std::fs::write(&file, bytes).expect("writable");
            assert_eq!(read_token(file.path()).expect("a token"), secret);
            assert_eq!(Digest(*read_key(file.path()).expect("a key")).to_string(), secret);
        }
        assert_eq!(peer_id_of(&windows), Some(peer_id_of(&secret).expect("a key")));
        std::fs::write(&file, format!("{secret}\n{secret}")).expect("writable");
        let token = read_token(file.path()).expect_err("two lines").to_string();
        let key = read_key(file.path()).expect_err("two lines").to_string();
        assert!(token.contains("more than one line"), "{token}");
        assert!(!token.contains(&secret) && !key.contains(&secret));
    }
}
