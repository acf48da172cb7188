//! Methods of Python's classes that run no Python code.
//!
//! Python runs signal handlers when it enters a function. `io.TextIOWrapper` has let go of its bytes by
//! then, so an exception at the start of a `write` in Python would lose lines that were written earlier.

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyString, PyTuple};

/// As an attribute of a class, the method that calls the method of this name of the instance's `_native`.
#[pyclass(frozen, module = "mooseng._native")]
pub struct Forward {
    name: Py<PyString>,
    method_type: Py<PyAny>,
    #[pyo3(get, name = "__doc__")]
    doc: Py<PyString>,
}

/// The end of a transaction's `with` block. No signal handler runs before the transaction has stopped
/// taking files.
#[pyfunction]
#[pyo3(signature = (pending, error_type, /, *_rest))]
pub fn end_block(
    pending: &Bound<'_, PyAny>,
    error_type: &Bound<'_, PyAny>,
    _rest: &Bound<'_, PyTuple>,
) -> PyResult<()> {
    pending.setattr("has_ended", true)?;
    pending.call_method1("end", (error_type.is_none(),)).map(drop)
}

#[pymethods]
impl Forward {
    #[new]
    fn new(py: Python<'_>, name: Py<PyString>, doc: Py<PyString>) -> PyResult<Forward> {
        Ok(Forward { name, method_type: py.import("types")?.getattr("MethodType")?.unbind(), doc })
    }

    /// The bound method keeps the instance alive, which would close its file otherwise.
    fn __get__<'py>(
        this: Bound<'py, Self>,
        instance: Option<Bound<'py, PyAny>>,
        _owner: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let Some(instance) = instance else { return Ok(this.into_any()) };
        this.get().method_type.bind(this.py()).call1((&this, instance))
    }

    #[pyo3(signature = (instance, /, *arguments))]
    fn __call__<'py>(
        &self,
        instance: &Bound<'py, PyAny>,
        arguments: &Bound<'py, PyTuple>,
    ) -> PyResult<Bound<'py, PyAny>> {
        instance.getattr(intern!(instance.py(), "_native"))?.call_method1(&self.name, arguments)
    }

    #[getter]
    fn __name__(&self) -> &Py<PyString> {
        &self.name
    }
}
