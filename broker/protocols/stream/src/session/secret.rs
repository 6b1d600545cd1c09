//! Secret updates: a client repeats its login on an open connection, with a new password or access token.

use std::collections::BTreeSet;
use std::sync::Arc;

use warren_broker::auth::{Credentials, Proof};
use warren_catalog::Verb;
use warren_client_layer::connection::RenewalError;
use warren_client_layer::streams::StreamError;
use warren_stream::Code;

use super::{Reply, Session};
use crate::PROTOCOL;
use crate::handshake::{credentials, login_code};

impl Session {
    /// Any failure closes the connection.
    pub(super) fn update_secret(&mut self, reply: Reply, mechanism: String, response: &[u8]) {
        if mechanism != self.connection.context.info().mechanism {
            return self.respond_and_close(reply, Code::SaslCannotChangeMechanism);
        }
        let credentials = credentials(&self.server.settings, &self.handshake, &mechanism, response);
        if let Ok(Credentials { proof: Proof::Password(token), .. }) = &credentials
            && self.connection.context.access().token().is_some()
            && self.connection.renew_token(token.clone())
        {
            self.renewal = Some(reply);
            return;
        }
        let handshake = Arc::clone(&self.handshake);
        let login = async move { handshake.authenticate(&PROTOCOL, &mechanism, credentials).await };
        self.wait(login, move |session, login| match login.map(|login| session.connection.renew_login(login)) {
            Ok(Ok(())) => session.authorize_again(reply),
            Ok(Err(RenewalError::OtherUser(_))) => session.respond_and_close(reply, Code::SaslCannotChangeUsername),
            Ok(Err(_)) => session.respond_and_close(reply, Code::VirtualHostAccessFailure),
            Err(error) => session.respond_and_close(reply, login_code(&error)),
        });
    }

    pub(super) fn on_token_renewed(&mut self, result: &Result<(), RenewalError>) {
        let Some(reply) = self.renewal.take() else { return };
        match result {
            Ok(()) => self.authorize_again(reply),
            Err(RenewalError::OtherUser(_)) => self.respond_and_close(reply, Code::SaslCannotChangeUsername),
            Err(error) if error.is_transient() => self.respond_and_close(reply, Code::InternalError),
            Err(_) => self.respond_and_close(reply, Code::AuthenticationFailure),
        }
    }

    /// Confirms the update, and ends the publishers and subscriptions that the user has no permission for.
    fn authorize_again(&mut self, reply: Reply) {
        let written: BTreeSet<_> = self.work.publishers.values().map(|it| it.stream_name().to_owned()).collect();
        let read: BTreeSet<_> = self.work.subscriptions.values().map(|it| it.stream_name().to_owned()).collect();
        let streams = self.streams.clone();
        let refused = async move {
            let mut refused = Vec::new();
            for (verb, names) in [(Verb::Write, written), (Verb::Read, read)] {
                for name in names {
                    if matches!(streams.open(&name, verb).await, Err(StreamError::AccessRefused(_))) {
                        refused.push(name);
                    }
                }
            }
            refused
        };
        self.wait(refused, move |session, refused| {
            session.respond(reply, Code::Ok);
            session.drop_streams(refused);
        });
    }
}
