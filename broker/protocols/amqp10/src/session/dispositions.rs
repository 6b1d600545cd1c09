//! Applies the outcomes that the client states for ranges of deliveries.

use warren_amqp10::messaging::DeliveryState;
use warren_amqp10::transport::{self, Role};
use warren_amqp10::{Fields, condition};
use warren_client_layer::channel::Disposition;
use warren_client_layer::context::Context;
use warren_message::{Annotation, MAX_ANNOTATIONS};

use super::Session;
use crate::connection::Shared;
use crate::fault::Fault;

impl Session {
    pub(super) fn on_disposition(
        &mut self,
        ctx: &mut Context,
        shared: &mut Shared,
        frame: transport::Disposition,
    ) -> Result<(), Fault> {
        // The node settles publishes first, so their sender has nothing to add.
        if frame.role == Role::Sender {
            return Ok(());
        }
        let (state, transaction) = match &frame.state {
            Some(DeliveryState::Transactional(state)) => (state.outcome.as_ref(), Some(&state.txn_id)),
            state => (state.as_ref(), None),
        };
        let Some(disposition) = disposition(state, frame.settled)? else { return Ok(()) };
        let range = (frame.first, frame.last.unwrap_or(frame.first));
        let (deliveries, are_oldest) = self.transport.take_unsettled(range.0, range.1);
        let annotated = match state {
            Some(DeliveryState::Modified(modified)) if !modified.message_annotations.0.is_empty() => Some(modified),
            _ => None,
        };
        if let Some(modified) = annotated {
            for delivery in &deliveries {
                self.with_link(ctx, shared, delivery.handle, |link, turn| {
                    link.annotate(turn, delivery.tag, annotations(&modified.message_annotations)?);
                    Ok(())
                })?;
            }
        }
        if matches!(disposition, Disposition::Release | Disposition::Decline { is_counted: false }) {
            for delivery in &deliveries {
                self.with_link(ctx, shared, delivery.handle, |link, turn| {
                    link.count_release(turn, delivery.tag, transaction)
                })?;
            }
        }
        for run in deliveries.chunk_by(|one, next| one.handle == next.handle) {
            // If no earlier delivery remains, the last tag of a run stands for all of them.
            let run = if are_oldest && transaction.is_none() { &run[run.len() - 1..] } else { run };
            self.with_link(ctx, shared, run[0].handle, |link, turn| {
                // RabbitMQ's clients implement `discard` with annotations in this way, because `rejected` has none.
                let is_discard = annotated.is_some_and(|it| it.undeliverable_here) && link.has_rabbitmq_source();
                let disposition = if is_discard { Disposition::Reject } else { disposition };
                run.iter().try_for_each(|delivery| match transaction {
                    Some(id) => link.settle_in(turn, id, delivery.tag, disposition),
                    None => link.settle(turn, delivery.tag, are_oldest, disposition),
                })
            })?;
        }
        if !frame.settled {
            self.transport.settle_range(&mut shared.frames, Role::Sender, range, frame.state);
        }
        Ok(())
    }
}

/// Checks the annotations of the outcome `modified`.
fn annotations(fields: &Fields) -> Result<Vec<Annotation>, Fault> {
    for (name, _) in &fields.0 {
        let problem = match name.starts_with("x-") && name.is_ascii() {
            true if !warren_convert::amqp10::is_reserved(name) => continue,
            true => "is reserved for publishers and the broker",
            false => "is not a symbol that begins with 'x-'",
        };
        return Err(Fault::link(condition::NOT_IMPLEMENTED, format_args!("annotation '{name}' {problem}")));
    }
    let annotations: Vec<Annotation> =
        fields.0.iter().map(|(name, value)| (name.clone().into(), value.clone().into())).collect();
    if annotations.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_ANNOTATIONS {
        return Err(Fault::link(
            condition::RESOURCE_LIMIT_EXCEEDED,
            format_args!("annotations exceed {MAX_ANNOTATIONS} bytes"),
        ));
    }
    Ok(annotations)
}

/// `None` if the deliveries remain unsettled.
fn disposition(state: Option<&DeliveryState>, is_settled: bool) -> Result<Option<Disposition>, Fault> {
    Ok(match state {
        Some(DeliveryState::Accepted) => Some(Disposition::Ack),
        Some(DeliveryState::Rejected(_)) => Some(Disposition::Reject),
        Some(DeliveryState::Modified(modified)) if modified.undeliverable_here => {
            Some(Disposition::Decline { is_counted: modified.delivery_failed })
        }
        Some(DeliveryState::Modified(modified)) if modified.delivery_failed => Some(Disposition::Requeue),
        Some(DeliveryState::Modified(_) | DeliveryState::Released) => Some(Disposition::Release),
        None | Some(DeliveryState::Received(_)) => is_settled.then_some(Disposition::Release),
        Some(DeliveryState::Declared(_) | DeliveryState::Transactional(_)) => {
            return Err(Fault::session(condition::INVALID_FIELD, "the state of the delivery is not an outcome"));
        }
    })
}
