//! Secret updates: a client repeats its login on an open connection, with a new password or access token.

use std::sync::Arc;

use warren_broker::auth::{Credentials, Proof};
use warren_client_layer::connection::RenewalError;
use warren_client_layer::sasl;
use warren_stream::Code;

use super::{Reply, Session};
use crate::PROTOCOL;
use crate::handshake::login_code;

impl Session {
    /// Any failure closes the connection.
    pub(super) fn update_secret(&mut self, reply: Reply, mechanism: String, response: &[u8]) {
        if mechanism != self.connection.context.info().mechanism {
            return self.respond_and_close(reply, Code::SaslCannotChangeMechanism);
        }
        let certificate_user = self.handshake.peer().and_then(|peer| peer.certificate_user.as_deref());
        let credentials = sasl::credentials(&mechanism, response, certificate_user);
        if let Ok(Credentials { proof: Proof::Password(token), .. }) = &credentials
            && self.connection.renew_token(token.clone())
        {
            self.renewal = Some(reply);
            return;
        }
        let handshake = Arc::clone(&self.handshake);
        let login = async move { handshake.authenticate(&PROTOCOL, &mechanism, credentials).await };
        self.wait(login, move |session, login| match login {
            Ok(login) if login.user() == Some(&session.connection.context.info().user) => {
                session.respond(reply, Code::Ok)
            }
            Ok(_) => session.respond_and_close(reply, Code::SaslCannotChangeUsername),
            Err(error) => session.respond_and_close(reply, login_code(&error)),
        });
    }

    pub(super) fn on_token_renewed(&mut self, result: &Result<(), RenewalError>) {
        let Some(reply) = self.renewal.take() else { return };
        match result {
            Ok(()) => self.respond(reply, Code::Ok),
            Err(RenewalError::OtherUser(_)) => self.respond_and_close(reply, Code::SaslCannotChangeUsername),
            Err(_) => self.respond_and_close(reply, Code::AuthenticationFailure),
        }
    }
}
