//! All access to the operating system: clocks, disks, random numbers, and work that blocks. The
//! simulator replaces each of them. Tasks, timers and sockets are tokio's, which the feature `sim`
//! replaces by madsim's. Only this module and the simulator call the operating system. Locks are
//! those of `parking_lot`: a panic does not poison them.

pub mod ballast;
pub mod clock;
pub mod cost;
pub mod disk;
pub mod mem_disk;
pub mod memory;
pub mod panics;
pub mod paths;
pub mod pulse;
pub mod rng;
pub mod trial;
pub mod work;

#[cfg(not(feature = "sim"))]
pub mod real;
pub mod testing;

#[cfg(any(feature = "sim", debug_assertions))]
mod locks;
#[cfg(feature = "sim")]
mod threads;

pub use ballast::Ballast;
pub use clock::{Mono, now, wall_ns};
pub use disk::{
    DIRECT_ALIGN, Device, Disk, DiskFile, DiskLock, OpenMode, Space, is_full, is_out_of_files,
};
#[cfg(any(feature = "sim", debug_assertions))]
pub use locks::{Condvar, Mutex, MutexGuard, with_preemption};
pub use memory::{return_memory, reuse_buffers};
pub use panics::{catch_panic, contain, keep_running};
pub use parking_lot::RwLock;
#[cfg(not(any(feature = "sim", debug_assertions)))]
pub use parking_lot::{Condvar, Mutex, MutexGuard};
pub use pulse::Pulse;
#[cfg(feature = "sim")]
pub use threads::before_system_call;
pub use trial::TrialFile;
pub use work::{
    BoxFuture, Spawner, Threads, blocking, blocking_here, concurrently, in_new_thread, poll_once,
    settle, spawn, spawn_eager,
};
#[cfg(feature = "sim")]
pub use work::{on_stall, owe, owed};

/// The name of this machine. Simulated machines have none.
pub fn host_name() -> String {
    #[cfg(feature = "sim")]
    return String::new();
    #[cfg(not(feature = "sim"))]
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// A file of `/proc` about this process, such as `cgroup`; empty if it cannot be read. Simulated
/// processes have none.
#[cfg_attr(feature = "sim", expect(unused_variables))]
pub fn about_process(name: &str) -> String {
    #[cfg(feature = "sim")]
    return String::new();
    #[cfg(not(feature = "sim"))]
    #[expect(clippy::disallowed_methods, reason = "the seam itself")]
    String::from_utf8_lossy(&std::fs::read(format!("/proc/self/{name}")).unwrap_or_default()).into()
}

/// The `main` of each program that was built with the feature `sim`, which has no real network and
/// no real disks.
#[cfg(feature = "sim")]
pub fn refuse_simulated_build() -> std::process::ExitCode {
    eprintln!(
        "this program was built with the `sim` feature, which is for simulations only: rebuild it \
         without that feature"
    );
    2.into()
}
