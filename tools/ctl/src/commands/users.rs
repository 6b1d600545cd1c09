//! Users and their passwords.

use std::io::{self, IsTerminal};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use warren_http_client::encode;

use crate::command::{Command, Needs, command};
use crate::context::Context;
use crate::error::{Error, Result, found};
use crate::node::api;
use crate::table::{Cell, Table};

pub(super) const COMMANDS: &[Command] = &[
    command("add_user <user> [<password>] [--pre-hashed-password]", "Creates a user without permissions", add)
        .banner("Adding user \"{0}\" ..."),
    command("delete_user <user>", "Deletes a user", |c| found(c.node.delete(&path(c)?, &[])).map(drop))
        .banner("Deleting user \"{0}\" ..."),
    command("change_password <user> [<password>]", "Changes a user's password", |c| {
        update(c, json!({"password": password(c, 1)?}))
    })
    .banner("Changing password for user \"{0}\" ..."),
    command("clear_password <user>", "Disables password logins for a user", |c| {
        c.node.put(&path(c)?, &json!({"create": false, "password_hash": ""}))
    })
    .banner("Clearing password for user \"{0}\" ..."),
    command("set_user_tags <user> [<tag>...]", "Replaces a user's tags", |c| {
        update(c, json!({"tags": c.arguments.tail()}))
    })
    .banner("Setting tags for user \"{0}\" to [{1..}] ..."),
    command("authenticate_user <user> [<password>]", "Checks a user's password", authenticate)
        .banner("Authenticating user \"{0}\" ..."),
    command("list_users", "Lists users with their tags", list).banner("Listing users ..."),
    command("hash_password [<password>]", "Prints a salted SHA-256 hash for a definitions file", hash)
        .needs(Needs::Nothing),
];

fn path(context: &Context) -> Result<String> {
    api("users", &[context.arguments.at(0)])
}

/// The password in an argument, or else on standard input.
fn password(context: &Context, index: usize) -> Result<String> {
    if let Some(password) = context.arguments.optional(index) {
        return Ok(password.to_owned());
    }
    let read = if io::stdin().is_terminal() {
        rpassword::prompt_password("Password: ")
    } else {
        context.progress("Password: ")?;
        io::stdin().lines().next().unwrap_or(Ok(String::new()))
    };
    match read.map_err(|error| Error::Data(format!("Cannot read the password: {error}")))?.trim() {
        "" => Err(Error::Data("Password is not provided via argument or stdin".to_owned())),
        password => Ok(password.to_owned()),
    }
}

fn add(context: &Context) -> Result {
    let password = password(context, 1)?;
    // An empty hash disables password logins. An empty password never logs in to RabbitMQ either.
    let field =
        if context.arguments.flag("pre-hashed-password") || password.is_empty() { "password_hash" } else { "password" };
    context.node.put(&path(context)?, &json!({"create": true, field: password})).map_err(|error| match error {
        Error::Rejected { status: 409, reason } if reason.ends_with("exists already") => {
            Error::Failed(format!("User \"{}\" already exists", context.arguments.at(0)))
        }
        other => other,
    })?;
    context.inform(
        "Done. Don't forget to grant the user permissions to some virtual hosts! \
         See 'rabbitmqctl help set_permissions' to learn more.",
    )
}

/// Changes some fields of an existing user.
fn update(context: &Context, mut fields: Value) -> Result {
    fields["create"] = false.into();
    found(context.node.put(&path(context)?, &fields))?.ok_or_else(|| Error::NoUser(context.arguments.at(0).to_owned()))
}

/// Checks a password. The inner error is the reason of a rejection.
pub(super) fn log_in(context: &Context, user: &str, password: &str) -> Result<std::result::Result<(), String>> {
    let form = format!("username={}&password={}", encode(user), encode(password));
    match context.node.post::<Value>("/api/login", form) {
        Err(Error::Rejected { status: 401, reason }) => Ok(Err(reason)),
        other => other.map(|_| Ok(())),
    }
}

fn authenticate(context: &Context) -> Result {
    let user = context.arguments.at(0);
    let verdict = log_in(context, user, &password(context, 1)?)?;
    verdict.map_err(|reason| Error::Data(format!("Failed to authenticate user \"{user}\": {reason}")))?;
    context.report("Success")
}

fn list(context: &Context) -> Result {
    let cell = |row: &Value, column: &str| Cell::from(&row[if column == "user" { "name" } else { column }]);
    context.table(&Table::with(&["user", "tags"], &context.node.rows("/api/users")?, &cell))
}

/// RabbitMQ's form: four bytes of salt, followed by the hash of the salt and the password.
fn hash(context: &Context) -> Result {
    let salt: [u8; 4] = rand::random();
    let password = password(context, 0)?;
    context.inform(if context.arguments.positional.is_empty() {
        "Will hash provided password"
    } else {
        "Will hash password {0}"
    })?;
    let digest = Sha256::new().chain_update(salt).chain_update(password).finalize();
    context.result(&STANDARD.encode([&salt[..], &digest[..]].concat()))
}
