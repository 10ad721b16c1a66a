// SPDX-License-Identifier: Apache-2.0
//! Tunes the allocator, and finds out how much memory the process uses and may use (machine or cgroup limit).

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};

use corqtt_settings::Limit;
use corqtt_shards::{RESIDENT_CODE_BYTES, memory_share};

/// Allocations of at least this size are mapped separately unless the heap has room. Mapped blocks return to the kernel as
/// soon as they are freed.
const MMAP_THRESHOLD_BYTES: libc::c_int = 256 * 1024;

/// Free memory at the end of a heap stays with the process up to this size. With glibc's default of 128 KiB, the memory of
/// the batches between threads would constantly be returned and faulted in again.
const TRIM_THRESHOLD_BYTES: libc::c_int = 2 << 20;

/// Makes glibc return large blocks to the kernel at once, and coalesce small blocks as they are freed.
///
/// By default, glibc raises its mmap threshold as large blocks are freed, up to 32 MiB. After that, a thousand packets of a
/// megabyte leave their memory with the process. glibc also collects small freed blocks in fastbins, and coalesces them all
/// when a larger block is freed. With hundreds of thousands of blocks, that stalls a shard for milliseconds.
///
/// Call this before other threads start.
pub fn set_up_allocator() {
    // only glibc has these options
    #[cfg(target_env = "gnu")]
    for (knob, value) in [
        (libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES),
        (libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES),
        (libc::M_MXFAST, 0),
    ] {
        // SAFETY: mallopt takes two integers and has no other preconditions; it only changes how malloc works from now on.
        unsafe {
            libc::mallopt(knob, value);
        }
    }
}

/// Returns freed memory to the kernel. That takes about 10 ms for 64 MiB, and locks one of glibc's arenas after the other.
/// While clients are served, call this only at rest.
pub fn trim() {
    // the heap of an embedded broker is its host's
    if corqtt_port::threads::is_embedded() {
        return;
    }
    #[cfg(target_env = "gnu")]
    // SAFETY: malloc_trim has no preconditions.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// The resident anonymous memory of this process (bytes), which excludes mapped files. 0 if `/proc` does not report it.
#[must_use]
pub fn taken() -> u64 {
    from_status(anonymous)
}

/// [`taken`], plus the resident code beyond the room that `memory-max` sets aside for it. How much code is resident depends
/// on the build and the page cache.
#[must_use]
pub fn taken_with_code() -> u64 {
    from_status(anonymous_and_code)
}

/// Applies `parse` to the text of `/proc/self/status`.
fn from_status(parse: fn(&str) -> u64) -> u64 {
    // the file stays open, so that it can be read when the process has no file descriptor left
    static STATUS: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/status").ok());
    let mut status = [0; 4096];
    let read = STATUS.as_ref().map(|file| file.read_at(&mut status, 0));
    let read = read.and_then(Result::ok).unwrap_or(0);
    parse(&String::from_utf8_lossy(&status[..read]))
}

fn anonymous(status: &str) -> u64 {
    kibibytes(status, "RssAnon:").unwrap_or(0)
}

fn anonymous_and_code(status: &str) -> u64 {
    let code = kibibytes(status, "RssFile:").unwrap_or(0);
    anonymous(status) + code.saturating_sub(RESIDENT_CODE_BYTES)
}

/// The effective `memory-max` in bytes, by default half of [`available`]; 0 for no limit.
pub fn limit(setting: Limit) -> u64 {
    match setting {
        Limit::Derived => available() / 2,
        Limit::None => 0,
        Limit::Max(maximum) => maximum,
    }
}

/// The [`limit`] of a broker that has the process to itself.
static PROCESS_LIMIT: OnceLock<u64> = OnceLock::new();

/// Makes `memory-max` the measure of [`room`] and [`share`]. An embedded broker does not call this, since the memory is its host's.
pub fn set_process_limit(setting: Limit) {
    PROCESS_LIMIT.get_or_init(|| limit(setting));
}

/// 1/`part` of `memory-max` (bytes), for a buffer outside the shards; `usize::MAX` if there is no limit.
#[must_use]
pub fn share(part: u64) -> usize {
    memory_share(PROCESS_LIMIT.get().copied().unwrap_or(0), part)
}

/// The bytes that a large task outside the shards may still take; `None` if there is no limit.
#[must_use]
pub fn room() -> Option<u64> {
    let limit = PROCESS_LIMIT.get().filter(|limit| **limit > 0)?;
    Some(limit.saturating_sub(taken_with_code()))
}

/// The machine's memory in bytes, or the cgroup's limit if that is lower. 0 if neither is known.
#[must_use]
pub fn available() -> u64 {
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

/// Parses the `NAME: 123 kB` line of a `/proc` file, and returns bytes.
fn kibibytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// The lowest memory limit of a cgroup and its ancestors. `line` is `NUMBER:CONTROLLERS:PATH` from `/proc/self/cgroup`; in
/// cgroup v2, `CONTROLLERS` is empty.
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
    // in a container, the path may exist only on the host; the mount's root is then the container's own cgroup
    let groups = group
        .ancestors()
        .take_while(|group| group.starts_with(&mount));
    // "max" means no limit, and is skipped because it is not a number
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

    /// A temporary directory of files, removed on drop.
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
                // inside a container, its cgroup is the root of the mount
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
    fn code_counts_only_beyond_the_room_that_is_set_aside() {
        let status = |file| format!("RssAnon:\t    5120 kB\nRssFile:\t   {file} kB\n");
        assert_eq!(anonymous_and_code(&status(12 * 1024)), 5 * MIB);
        assert_eq!(anonymous_and_code(&status(22 * 1024)), 11 * MIB);
        assert_eq!(anonymous_and_code(""), 0);
    }

    #[test]
    fn this_process_takes_what_it_writes_to() {
        corqtt_port::isolation::in_own_process(|| {
            let before = taken();
            let block = std::hint::black_box(vec![1_u8; 64 << 20]);
            let more = taken() - before;
            assert!((32 * MIB..available()).contains(&more), "{more}");
            drop(block);
        });
    }
}
