//! The native module of the Python package. It translates calls and errors of `mooseng::fs`, and
//! decides nothing about files. The package's Python code is its only user, and `mooseng/_native.pyi`
//! has its types.

mod errors;
mod file;
mod file_calls;
mod forks;
mod forward;
mod process;
mod session;
mod stat;
mod watch;

use pyo3::prelude::*;

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    forks::watch()?;
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<file::OpenFile>()?;
    module.add_class::<forward::Forward>()?;
    module.add_function(wrap_pyfunction!(session::credential_key, module)?)?;
    module.add_function(wrap_pyfunction!(forward::end_block, module)?)?;
    module.add_class::<watch::Watcher>()?;
    module.add_class::<session::Session>()
}
