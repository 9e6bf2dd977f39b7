//! The platform: every call on files that only Linux has, and a fallback for other Unix systems.
//!
//! Both modules have the same functions. The feature `portable` selects the fallback on Linux too.
//!
//! Promise: both are equally durable, and write the same formats. `docs/platforms.md` lists the differences.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) use self::linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub(crate) use self::portable::*;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn allocating_extends_a_file_and_never_shortens_or_overwrites_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, [7; 5_000]).unwrap();
        assert!(can_allocate(file.as_file()));
        allocate(file.as_file(), 0..100).unwrap();
        assert_eq!(fs::read(&file).unwrap(), [7; 5_000]);
        allocate(file.as_file(), 100..3_005_000).unwrap();
        assert!(fs::read(&file).unwrap() == [vec![7; 5_000], vec![0; 3_000_000]].concat());
    }

    #[test]
    fn a_link_that_a_crash_left_as_lock_file_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("lock.mdb");
        symlink(dir.path().join("other"), &lock).unwrap();
        let prepared = prepare_lock_file(&lock);
        fs::write(&lock, "readers").unwrap();
        drop(prepared);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
