//! Browsers receive copies of the ready messages, oldest first, and hold none. They are readers as in a stream, so
//! their entry nodes keep their positions for the next leader (§6.8). They do not count as consumers.

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_queue::stream::Readers;
use warren_queue::{Delivered, Window};
use warren_queue_messages::{ConsumerKey, ConsumerSpec, ReadFrom};
use warren_selector::Selector;

use super::delivery::Receiver;
use super::scan::{Found, Scan};
use super::{Context, Dispatch};
use crate::leader::queue::Shared;
use crate::leader::weight;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Browsers {
    pub(super) readers: Readers<ConsumerKey>,
    selectors: FxHashMap<ConsumerKey, Selector>,
    /// The browsers that wait for a read of the log.
    starved: Vec<ConsumerKey>,
}

impl Dispatch {
    /// Attaches a consumer that has a [`ConsumerSpec::reading`].
    pub(super) fn attach_browser(&mut self, spec: &ConsumerSpec, shared: &mut Shared, window: Window) {
        let browsers = self.browsers.get_or_insert_with(|| {
            Box::new(Browsers {
                readers: Readers::new(window, 0),
                selectors: FxHashMap::default(),
                starved: Vec::new(),
            })
        });
        let next = if let Some(ReadFrom::Offset(next)) = spec.reading.as_ref().map(|it| it.from) { next.0 } else { 0 };
        browsers.readers.attach(spec.key, Some(next), 0, 0);
        browsers.selectors.extend(spec.selector.clone().map(|selector| (spec.key, selector)));
        spec.flow.iter().for_each(|flow| self.set_flow(spec.key, 0, flow, shared));
    }

    pub(super) fn detach_browsers(&mut self, is_detached: impl Fn(&ConsumerKey) -> bool) {
        let Some(browsers) = &mut self.browsers else { return };
        for key in browsers.readers.keys().into_iter().filter(is_detached) {
            browsers.readers.detach(&key);
            browsers.selectors.remove(&key);
        }
        self.browsers.take_if(|browsers| browsers.readers.is_empty());
    }
}

impl Browsers {
    /// Sends the browsers as many messages as they have room for. Returns whether one of them has not reached the end.
    pub(super) fn serve(&mut self, scan: &mut Scan, cx: &mut Context<'_, '_>) -> bool {
        let Self { readers, selectors, starved } = self;
        readers.extend(cx.shared.queue.next_offset());
        starved.drain(..).for_each(|key| readers.fetched(&key, 0));
        while let Some(turn) = readers.turn() {
            let selector = selectors.get(&turn.key);
            scan.allowance.begin_run();
            let mut messages = Vec::new();
            let mut bytes = 0;
            let mut next = turn.next;
            let mut is_starved = false;
            while messages.len() < turn.messages && bytes < turn.bytes && !is_starved {
                let Some(offset) = cx.shared.queue.first_ready_from(next) else {
                    next = next.max(readers.end());
                    break;
                };
                match scan.find(offset, selector, &cx.shared.bodies, cx.cluster) {
                    Found::Match(message) => {
                        bytes += message.weight() as u64;
                        messages.push((offset, message));
                    }
                    Found::Other => {}
                    Found::Later => is_starved = true,
                }
                next = offset + u64::from(!is_starved);
            }
            starved.extend(is_starved.then_some(turn.key));
            readers.sent(&turn.key, messages.iter().map(|(_, message)| weight(message)), next, is_starved);
            for (offset, message) in messages {
                cx.deliver(
                    Receiver::Browser,
                    Delivered { key: turn.key, offset, redelivered: false, no_ack: true },
                    0,
                    message,
                );
            }
            cx.shared.common.outboxes.to(turn.key.process).read(turn.key, next, Vec::new());
        }
        readers.keys().iter().any(|key| readers.next(key).is_some_and(|next| next < readers.end()))
    }
}
