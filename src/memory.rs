// SPDX-License-Identifier: Apache-2.0
//! How much memory this process may use: the machine's, or less where a control group says so.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use crate::settings::Limit;

/// Blocks from this size on are the kernel's again as soon as they are freed (bytes).
const RETURNED_BYTES_MIN: libc::c_int = 256 * 1024;

/// Free memory at the end of a heap stays with the process up to this size (bytes). With glibc's 128 KiB, the batches between
/// threads would be returned and faulted in again all the time.
const KEPT_BYTES_MAX: libc::c_int = 2 << 20;

/// Tells the allocator to give large blocks back at once, and to join small ones as they are freed.
///
/// glibc raises the size of what is large by itself with each block it frees, up to 32 MiB, and from then on a thousand
/// packets of a megabyte leave their memory with the process. Small blocks it gathers until somebody frees a larger one,
/// who then joins all of them: with hundreds of thousands a shard stands still for milliseconds.
///
/// To be called before other threads start.
pub(crate) fn set_up_allocator() {
    // elsewhere the allocator has no such knobs
    #[cfg(target_env = "gnu")]
    for (knob, value) in [
        (libc::M_MMAP_THRESHOLD, RETURNED_BYTES_MIN),
        (libc::M_TRIM_THRESHOLD, KEPT_BYTES_MAX),
        (libc::M_MXFAST, 0),
    ] {
        // SAFETY: mallopt takes two integers and has no other preconditions; it only changes how malloc works from now on.
        unsafe {
            libc::mallopt(knob, value);
        }
    }
}

/// Gives the kernel what the allocator keeps of freed memory. Others wait for theirs meanwhile: not while clients are served.
pub(crate) fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: malloc_trim has no preconditions.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// What this process takes (bytes), without what is in files; 0 where the kernel does not say it.
#[must_use]
pub(crate) fn taken() -> u64 {
    // it stays open: it is to be read when the process has no descriptor left, too
    static STATUS: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/status").ok());
    let mut status = [0; 4096];
    let read = STATUS.as_ref().map(|file| file.read_at(&mut status, 0));
    let read = read.and_then(Result::ok).unwrap_or(0);
    let status = String::from_utf8_lossy(&status[..read]);
    kibibytes(&status, "RssAnon:").unwrap_or(0)
}

/// `memory-max` in bytes; 0 for no limit.
pub(crate) fn limit(setting: Limit) -> u64 {
    match setting {
        Limit::Derived => available() / 2,
        Limit::None => 0,
        Limit::Max(maximum) => maximum,
    }
}

/// Bytes; 0 where nothing says how many.
#[must_use]
pub(crate) fn available() -> u64 {
    available_below(Path::new("/"))
}

fn available_below(root: &Path) -> u64 {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().filter_map(|line| group_limit(root, line));
    limits.chain(machine(root)).min().unwrap_or(0)
}

fn machine(root: &Path) -> Option<u64> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    kibibytes(&text, "MemTotal:")
}

/// The value behind a name in one of the kernel's lists, in bytes.
fn kibibytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// The lowest limit of a group and of those above it. `line`: `NUMBER:CONTROLLERS:PATH`; version 2 names none.
fn group_limit(root: &Path, line: &str) -> Option<u64> {
    let (_, rest) = line.split_once(':')?;
    let (controllers, path) = rest.split_once(':')?;
    let (mount, file) = if controllers.is_empty() {
        ("sys/fs/cgroup", "memory.max")
    } else if controllers.split(',').any(|name| name == "memory") {
        ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
    } else {
        return None;
    };
    let mount = root.join(mount);
    let group: PathBuf = mount.join(path.trim_start_matches('/'));
    // in a container the path may be one outside of it; what is mounted there is its own group
    let groups = group
        .ancestors()
        .take_while(|group| group.starts_with(&mount));
    // "max" is no limit
    let limits = groups.filter_map(|group| {
        let text = fs::read_to_string(group.join(file)).ok()?;
        text.trim().parse().ok()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A directory with these files; gone when the test is over.
    struct Tree(PathBuf);

    impl Tree {
        fn new(name: &str, files: &[(&str, &str)]) -> Self {
            let root = std::env::temp_dir().join(format!("corqtt-{name}-{}", std::process::id()));
            for (path, text) in files {
                let path = root.join(path);
                fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
                fs::write(path, text).expect("a file");
            }
            Self(root)
        }
    }

    impl Drop for Tree {
        fn drop(&mut self) {
            drop(fs::remove_dir_all(&self.0));
        }
    }

    const MEMINFO: (&str, &str) = (
        "proc/meminfo",
        "MemTotal:        8388608 kB\nMemFree:          100 kB\n",
    );

    #[test]
    fn without_a_group_it_is_the_machine_s() {
        let tree = Tree::new("machine", &[MEMINFO]);
        assert_eq!(available_below(&tree.0), 8192 * MIB);
    }

    #[test]
    fn the_lowest_limit_on_the_way_up_holds() {
        let tree = Tree::new(
            "v2",
            &[
                MEMINFO,
                ("proc/self/cgroup", "0::/system.slice/corqtt.service\n"),
                (
                    "sys/fs/cgroup/system.slice/corqtt.service/memory.max",
                    "max\n",
                ),
                ("sys/fs/cgroup/system.slice/memory.max", "1073741824\n"),
            ],
        );
        assert_eq!(available_below(&tree.0), 1024 * MIB);
    }

    #[test]
    fn a_group_of_the_first_version_counts_too() {
        let tree = Tree::new(
            "v1",
            &[
                MEMINFO,
                (
                    "proc/self/cgroup",
                    "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n0::/docker/1\n",
                ),
                // as it is seen from inside the container
                ("sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n"),
            ],
        );
        assert_eq!(available_below(&tree.0), 512 * MIB);
    }

    #[test]
    fn a_group_with_more_than_there_is_changes_nothing() {
        let tree = Tree::new(
            "unlimited",
            &[
                MEMINFO,
                ("proc/self/cgroup", "4:memory:/\n"),
                (
                    "sys/fs/cgroup/memory/memory.limit_in_bytes",
                    "9223372036854771712\n",
                ),
            ],
        );
        assert_eq!(available_below(&tree.0), 8192 * MIB);
    }

    #[test]
    fn this_machine_has_some() {
        assert!(available() > 64 * MIB);
    }

    #[test]
    fn this_process_takes_what_it_writes_to() {
        let before = taken();
        let block = std::hint::black_box(vec![1_u8; 64 << 20]);
        let more = taken() - before;
        assert!((32 * MIB..available()).contains(&more), "{more}");
        drop(block);
    }
}
