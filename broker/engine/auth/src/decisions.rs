//! The permissions that a backend has decided for one connection, HTTP request or link.
//!
//! Permission checks are synchronous and never wait. A check whose answer is not known *fails*, and leaves its question
//! open. The caller then awaits [`Decisions::resolve`] and repeats the operation. A caller that omits this refuses.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::request::{BackendError, Question, Request, Subject};
use crate::{Backend, Backends};

/// Above this number of answers, all of them expire.
const MAX_ANSWERS: usize = 4096;
/// How many questions of one user are sent concurrently.
const CONCURRENCY: usize = 8;
/// How soon [`Decisions::poll`] repeats a failed request.
const RETRY_DELAY: Duration = Duration::from_secs(2);

type Answer = Result<bool, BackendError>;

/// The known answers and open questions of one login.
#[derive(Debug)]
pub struct Decisions {
    backends: Arc<Backends>,
    backend: Backend,
    subject: Arc<Subject>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    answers: HashMap<Question, Answer>,
    open: HashSet<Question>,
    /// When the oldest answer is due for a recheck.
    expiry: Option<Instant>,
    /// The answer of the last check; `None` if it was not known.
    last: Option<Answer>,
    /// Whether a task of [`Decisions::poll`] is running.
    is_polling: bool,
    /// Whether the backend has been unavailable for any question so far.
    has_seen_outage: bool,
}

impl Decisions {
    pub(crate) fn new(backends: Arc<Backends>, backend: Backend, subject: Subject) -> Self {
        Self { backends, backend, subject: Arc::new(subject), state: Mutex::default() }
    }

    /// Whether the backend is known to allow the access. If its answer is not known, the question becomes open.
    #[must_use]
    pub fn allows(&self, question: Question) -> bool {
        let mut state = self.state.lock();
        state.last = state.answers.get(&question).copied();
        if state.last.is_none() {
            state.open.insert(question);
        }
        state.last == Some(Ok(true))
    }

    /// Why the last check failed, unless the backend has denied the access.
    #[must_use]
    pub fn explanation(&self) -> Option<String> {
        match self.state.lock().last {
            None => Some(format!("the {} authentication backend has not answered yet", self.backend)),
            Some(answer) => answer.err().map(|error| error.to_string()),
        }
    }

    /// The error of any request that has failed.
    #[must_use]
    pub fn failure(&self) -> Option<BackendError> {
        self.state.lock().answers.values().find_map(|answer| answer.err())
    }

    /// Whether a current answer is missing because the backend was unavailable. A refusal is then not final.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        self.state.lock().answers.values().any(|answer| matches!(answer, Err(BackendError::Unavailable(_))))
    }

    /// Whether [`Self::is_unavailable`] has been true at any time since the login.
    #[must_use]
    pub fn has_seen_outage(&self) -> bool {
        self.state.lock().has_seen_outage
    }

    /// Whether the backend may deny routing keys.
    #[must_use]
    pub fn checks_topics(&self) -> bool {
        self.backends.remote(self.backend).map_or(true, |remote| remote.checks_topics())
    }

    /// Whether a check has failed only because its answer was not known.
    #[must_use]
    pub fn has_open_questions(&self) -> bool {
        !self.state.lock().open.is_empty()
    }

    /// Takes the open questions. The future asks the backend and stores the answers.
    pub fn resolve(self: &Arc<Self>) -> impl Future<Output = ()> + Send + use<> {
        let questions: Vec<_> = self.state.lock().open.drain().collect();
        Arc::clone(self).ask(questions)
    }

    async fn ask(self: Arc<Self>, questions: Vec<Question>) {
        let mut answers = Vec::with_capacity(questions.len());
        let mut failure = None;
        for chunk in questions.chunks(CONCURRENCY) {
            // The remaining requests would probably wait for the same timeout.
            if let Some(error) = failure {
                answers.extend(chunk.iter().map(|question| (question.clone(), Err(error))));
                continue;
            }
            let mut requests: JoinSet<_> = chunk
                .iter()
                .map(|question| Arc::clone(&self).answer(question.clone()))
                .map(warren_tasks::inherited)
                .collect();
            // A task is only cancelled when the node stops.
            while let Some(Ok((question, answer))) = requests.join_next().await {
                failure = failure.or(answer.err().filter(|error| matches!(error, BackendError::Unavailable(_))));
                answers.push((question, answer));
            }
        }
        let mut state = self.state.lock();
        state.has_seen_outage |= failure.is_some();
        let delay = if failure.is_some() { RETRY_DELAY } else { Duration::MAX };
        let expiry = Instant::now() + self.backends.recheck_interval.min(delay);
        state.expiry = Some(state.expiry.map_or(expiry, |earlier| earlier.min(expiry)));
        for (question, answer) in answers {
            state.open.remove(&question);
            state.answers.insert(question, answer);
        }
    }

    async fn answer(self: Arc<Self>, question: Question) -> (Question, Answer) {
        let request = Request::Check(Arc::clone(&self.subject), question.clone());
        let reply = async { self.backends.remote(self.backend)?.ask(request).await };
        (question, reply.await.map(|reply| reply.is_some()))
    }

    /// Forgets all answers if they are due for a recheck. Returns whether it did, so that the caller drops the results
    /// that it has derived from them.
    pub fn expire(&self) -> bool {
        let mut state = self.state.lock();
        let is_due = state.expiry.is_some_and(|expiry| Instant::now() >= expiry) || state.answers.len() > MAX_ANSWERS;
        if is_due {
            state.answers = HashMap::new();
            state.expiry = None;
        }
        is_due
    }

    /// Forgets all answers, whatever their age.
    pub fn forget(&self) {
        let mut state = self.state.lock();
        state.answers = HashMap::new();
        state.expiry = None;
    }

    /// Forgets denials and failures, so that the next attempt asks again.
    pub fn forget_refusals(&self) {
        self.state.lock().answers.retain(|_, answer| *answer == Ok(true));
    }

    /// For callers that check periodically and cannot wait: resolves the open questions and rechecks the due answers in
    /// a background task. The previous answers apply until it completes.
    pub fn poll(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if state.is_polling {
            return;
        }
        let mut questions: Vec<_> = state.open.drain().collect();
        if state.expiry.take_if(|expiry| Instant::now() >= *expiry).is_some() {
            questions.extend(state.answers.keys().cloned());
        }
        if !questions.is_empty() {
            state.is_polling = true;
            let this = Arc::clone(self);
            tokio::spawn(warren_tasks::inherited(async move {
                Arc::clone(&this).ask(questions).await;
                this.state.lock().is_polling = false;
            }));
        }
    }
}
