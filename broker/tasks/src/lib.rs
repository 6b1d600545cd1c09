//! Supervision of a node's tasks and threads. Each one declares the consequence of its panic when it is spawned:
//!
//! | Work | Spawn it with | A panic |
//! | --- | --- | --- |
//! | Long-lived, or shared by clients | [`spawn`], [`supervised`], [`spawn_thread`] | Calls the handler of [`on_panic`] |
//! | A part of the caller's work | [`inherited`], [`spawn_blocking`] | Is supervised if the caller is |
//! | One client's connection | [`isolated`] | Ends only that task |
//!
//! The handler runs in the panic hook, before the stack unwinds. Other tasks therefore see neither the half-changed state
//! behind a released lock, nor a closed channel that they could mistake for a shutdown.

pub mod delays;
pub mod injection;

use std::cell::Cell;
use std::fmt::{self, Display};
use std::future::poll_fn;
use std::{io, panic, thread};

use tokio::task::JoinHandle;

tokio::task_local! {
    /// The name of the running task; `None` if it is isolated.
    static TASK: Option<&'static str>;
}

thread_local! {
    /// The name for all work on this thread that has declared nothing.
    static THREAD: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// A panic in a supervised task or thread.
#[derive(Clone, Debug)]
pub struct Panic {
    /// The name of the task or thread.
    pub task: &'static str,
    location: String,
    message: String,
}

impl Display for Panic {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the task `{}` panicked at {}: {}", self.task, self.location, self.message)
    }
}

/// Calls `handler` for every panic of supervised work in this process, after the panic has been printed. It runs on the
/// panicking thread, which may hold any lock. If it returns, the task unwinds.
pub fn on_panic(handler: impl Fn(Panic) + Send + Sync + 'static) {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        print(info);
        if let Some(task) = current() {
            let location = info.location().map(ToString::to_string).unwrap_or_default();
            let message = info.payload_as_str().unwrap_or_default().to_owned();
            handler(Panic { task, location, message });
        }
    }));
}

fn current() -> Option<&'static str> {
    TASK.try_with(|task| *task).unwrap_or_else(|_| THREAD.get())
}

/// Spawns a [`supervised`] task on the current runtime.
pub fn spawn<F>(name: &'static str, task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(supervised(name, task))
}

/// Supervises a task under a name. It may still return or be aborted.
pub fn supervised<F: Future>(name: &'static str, task: F) -> impl Future<Output = F::Output> {
    let mut task = Box::pin(task);
    let mut injection = injection::watch(name);
    let polled = poll_fn(move |context| {
        if let Some(injection) = &mut injection {
            let _pending = injection.as_mut().poll(context);
        }
        task.as_mut().poll(context)
    });
    TASK.scope(Some(name), polled)
}

/// Makes a task a part of the caller: it has the caller's name, or is isolated like the caller.
pub fn inherited<F: Future>(task: F) -> impl Future<Output = F::Output> {
    TASK.scope(current(), task)
}

/// Exempts a task from supervision. Supervised code that catches a panic needs this too.
pub fn isolated<F: Future>(task: F) -> impl Future<Output = F::Output> {
    TASK.scope(None, task)
}

/// Runs blocking work in Tokio's pool, as a part of the caller: see [`inherited`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let caller = current();
    tokio::task::spawn_blocking(move || TASK.sync_scope(caller, work))
}

/// Spawns a supervised thread.
///
/// # Errors
/// The operating system cannot create the thread.
pub fn spawn_thread(name: &'static str, run: impl FnOnce() + Send + 'static) -> io::Result<thread::JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        supervise_this_thread(name);
        injection::point(name);
        run();
    })
}

/// Supervises all work on this thread that is not [`isolated`]. On the threads of a runtime, this covers the tasks that
/// libraries spawn.
pub fn supervise_this_thread(name: &'static str) {
    THREAD.set(Some(name));
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
