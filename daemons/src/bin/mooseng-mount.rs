#[cfg(feature = "sim")]
use mooseng_core::seam::refuse_simulated_build as main;
#[cfg(not(feature = "sim"))]
use mooseng_mount::main;
