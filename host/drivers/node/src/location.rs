//! Questions about a path whose answers do not depend on its spelling. The parent of `data` is the
//! empty path, that of `..` is a child, and a symbolic link has a parent of its own.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Returns the directory that holds the entry `path`, in a form that can be opened.
pub(crate) fn folder_of(path: &Path) -> PathBuf {
    match path.parent().filter(|_parent| path.file_name().is_some()) {
        Some(parent) if parent.as_os_str().is_empty() => PathBuf::from("."),
        Some(parent) => parent.to_owned(),
        None => path.join(".."),
    }
}

/// Returns `DIR.suffix`, beside `dir`.
pub(crate) fn sibling(dir: &Path, suffix: &str) -> PathBuf {
    // Only the file system knows the name of `.` or `..`.
    let resolved = dir.file_name().is_none().then(|| dir.canonicalize().ok()).flatten();
    let dir = resolved.as_deref().unwrap_or(dir);

    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(".");
    name.push(suffix);
    dir.with_file_name(name)
}

/// Whether both paths lead to the same existing file or directory.
pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    let inode = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    inode(one).is_some_and(|found| inode(other) == Some(found))
}

/// Whether `dir` leads to the root of a mount.
pub(crate) fn is_mount_point(dir: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    let devices = device(dir).zip(device(&dir.join("..")));
    devices.is_some_and(|(own, parent)| own != parent) || is_mount_root(dir)
}

/// Asks the kernel, because a bind mount may have the device of its parent.
#[cfg(target_os = "linux")]
fn is_mount_root(dir: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

    let found = statx(CWD, dir, AtFlags::empty(), StatxFlags::empty());
    found.is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
const fn is_mount_root(_dir: &Path) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test runs in the crate's directory, `node`.
    #[test]
    fn every_spelling_of_a_directory_gets_the_same_answers() {
        let absolute = std::env::current_dir().expect("a working directory").join("src");
        let absolute = absolute.to_str().expect("UTF-8");
        for spelling in ["src", "./src", "src/", "src/.", "src/disk/..", "../node/src", absolute] {
            let dir = Path::new(spelling);
            let beside = sibling(dir, "keyring");
            assert!(beside.ends_with("src.keyring"), "{spelling}");
            assert!(is_same(&folder_of(&beside), Path::new(".")), "{spelling}");
            assert!(is_same(&folder_of(dir), Path::new(".")), "{spelling}");
            assert!(!is_mount_point(dir), "{spelling}");
        }
        assert!(sibling(Path::new("."), "keyring").ends_with("drivers/node.keyring"));
        assert!(is_mount_point(Path::new("/dev")) && is_mount_point(Path::new("/dev/.")));
    }
}
