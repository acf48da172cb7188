//! What `/proc` tells about the thread that makes a system call, and the kernel's request does not.

use mooseng_client::kernel::Caller;
use mooseng_core::posix::rights::UNSEEN_GROUPS;
use std::sync::LazyLock;

/// Numbers from capabilities(7). A file keeps setuid and setgid when a process with CAP_FSETID
/// changes it. Only processes with CAP_SYS_ADMIN see the `trusted.*` attributes of a file in a
/// list.
pub(crate) const CAP_FSETID: u32 = 4;
pub(crate) const CAP_SYS_ADMIN: u32 = 21;

/// Whether `/proc` numbers threads as the kernel's requests do. The `/proc` of an outer PID
/// namespace does not, and lists several numbers for this process.
static HAS_OUR_NUMBERS: LazyLock<bool> = LazyLock::new(|| {
    let status = std::fs::read("/proc/self/status").map(text);
    status.is_ok_and(|status| field(&status, "NSpid:").is_none_or(|ids| !ids.contains('\t')))
});

/// The path of a file about a thread. `None` if the thread is outside this process's PID namespace.
pub(crate) fn path(thread: u32, name: &str) -> Option<String> {
    (thread != 0 && *HAS_OUR_NUMBERS).then(|| format!("/proc/{thread}/{name}"))
}

pub(crate) fn read(thread: u32, name: &str) -> Option<String> {
    std::fs::read(path(thread, name)?).ok().map(text)
}

/// The name of a program need not be UTF-8.
fn text(bytes: Vec<u8>) -> String {
    String::from_utf8_lossy(&bytes).into_owned()
}

fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// A set of signals or capabilities.
fn set(status: &str, name: &str) -> Option<u64> {
    u64::from_str_radix(field(status, name)?, 16).ok()
}

/// The name of the thread's program; `None` if this process cannot see the thread.
pub(crate) fn program(thread: u32) -> Option<String> {
    Some(read(thread, "comm")?.trim_end().to_owned())
}

/// The thread's umask; `None` if this process cannot see the thread.
pub(crate) fn umask(thread: u32) -> Option<u32> {
    u32::from_str_radix(field(&read(thread, "status")?, "Umask:")?, 8).ok()
}

/// Whether the thread has a capability for this mount.
///
/// If the thread has ended or this process cannot see it, root has all capabilities and other users
/// have none. A thread that is seen to run in another user namespace than this process has none
/// either.
pub(crate) fn capable(caller: Caller, capability: u32) -> bool {
    let theirs = path(caller.thread, "ns/user").and_then(|path| std::fs::read_link(path).ok());
    let ours = std::fs::read_link("/proc/self/ns/user").ok();
    let effective = match (theirs, ours) {
        (Some(theirs), Some(ours)) if theirs != ours => Some(0),
        (Some(_), Some(_)) => read(caller.thread, "status").and_then(|text| set(&text, "CapEff:")),
        _ => None,
    };
    effective.map_or(caller.user == 0, |set| set & (1 << capability) != 0)
}

tokio::task_local! {
    /// The one group that the kernel names in the present request.
    static GROUP: Option<u32>;
}

/// Runs the work for a request that names this group.
pub(crate) fn in_group<F: Future>(gid: Option<u32>, work: F) -> impl Future<Output = F::Output> {
    GROUP.scope(gid, work)
}

/// The groups by which the kernel judges the thread's access to files, as far as `/proc` or
/// [`in_group`] tell them.
pub(crate) fn groups(caller: Caller) -> Option<Vec<u32>> {
    seen_groups(caller).or_else(|| Some(vec![GROUP.try_with(|gid| *gid).ok()??, UNSEEN_GROUPS]))
}

/// `None` if this process cannot see the thread, or if the thread acts under other ids than its
/// own, as those of an NFS server do.
fn seen_groups(caller: Caller) -> Option<Vec<u32>> {
    let status = read(caller.thread, "status")?;
    let numbers = |name: &str| -> Option<Vec<u32>> {
        field(&status, name)?.split_whitespace().map(|word| word.parse().ok()).collect()
    };
    // Of the four ids in a line, the last one counts for files.
    let mut groups = numbers("Groups:")?;
    groups.push(*numbers("Gid:")?.last()?);
    (numbers("Uid:")?.last() == Some(&caller.user)).then_some(groups)
}

/// Whether a signal has killed the thread, so that it never returns from its system call. False if
/// this process cannot see the thread.
///
/// `/proc/TID/stat` would say it more directly, but reading that file waits for an execve(2), which
/// may wait for this mount.
pub(crate) fn is_killed(thread: u32) -> bool {
    read(thread, "status").is_some_and(|status| shows_kill(&status))
}

fn shows_kill(status: &str) -> bool {
    let signals = |name| set(status, name).unwrap_or(0);
    // The kernel turns a deadly signal into SIGKILL for each thread. A thread that has acted on
    // that gives up its memory and then closes its files, while the original signal stays pending.
    let is_exiting = field(status, "VmSize:").is_none();
    let pending = (signals("SigPnd:") | signals("ShdPnd:")) & !signals("SigBlk:");
    pending & (1 << (libc::SIGKILL - 1)) != 0 || (is_exiting && pending != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_read_as_the_kernel_writes_them() {
        let status = "Name:\tsh\nCapPrm:\t0000000000000000\nCapEff:\t0000000000200010\n";
        assert_eq!(set(status, "CapEff:"), Some((1 << CAP_FSETID) | (1 << CAP_SYS_ADMIN)));
        assert_eq!(set("Name:\tsh\n", "CapEff:"), None);
    }

    #[test]
    fn a_signal_that_the_program_handles_is_no_kill() {
        const KILL: u64 = 1 << 8;
        const TERM: u64 = 1 << 14;
        for (memory, own, shared, blocked, expected) in [
            ("VmSize:\t8 kB\n", 0, TERM, 0, false),
            ("VmSize:\t8 kB\n", KILL, TERM, 0, true),
            ("", 0, TERM, 0, true),
            ("", 0, TERM, TERM, false),
            ("", 0, 0, 0, false),
        ] {
            let sets = format!("SigPnd:\t{own:x}\nShdPnd:\t{shared:x}\nSigBlk:\t{blocked:x}\n");
            assert_eq!(shows_kill(&format!("{memory}{sets}")), expected, "{memory}{sets}");
        }
    }
}
