//! Distinguishes outages, which would affect any message, from errors that a specific message causes.

use std::error::Error;
use std::iter::successors;

use crate::SendError;

/// SQLSTATE classes and values: connection failure, transaction conflict, insufficient resources, lock
/// not available, server stopping or starting, system error, read-only server.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
const STATES: [&str; 7] = ["08", "40", "53", "55P03", "57P", "58", "25006"];
/// MySQL errors that have only a catch-all state: row changed since the snapshot, disk full, out of
/// memory, table full, lock wait timeout, read-only server (two codes), connection killed.
#[cfg(feature = "mysql")]
const MYSQL: [u16; 8] = [1020, 1021, 1041, 1114, 1205, 1290, 1836, 1927];
/// MySQL reports a statement above `max_allowed_packet` as a connection failure.
#[cfg(feature = "mysql")]
const MYSQL_PACKET_TOO_LARGE: u16 = 1153;
/// SQLite's result codes: busy, locked, I/O error, disk full.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
const SQLITE: [u32; 4] = [5, 6, 10, 13];

/// Whether the error, or any of its sources, shows that a database or the broker is temporarily unavailable.
pub(crate) fn is_outage(error: &(dyn Error + 'static)) -> bool {
    successors(Some(error), |error| (*error).source()).any(|error| {
        #[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
        if let Some(error) = error.downcast_ref::<sqlx::Error>() {
            return is_database_outage(error);
        }
        error.downcast_ref().is_some_and(SendError::is_outage)
    })
}

#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
fn is_database_outage(error: &sqlx::Error) -> bool {
    use sqlx::Error::{BeginFailed, Database, Io, PoolClosed, PoolTimedOut, Tls, WorkerCrashed};
    match error {
        Io(_) | Tls(_) | PoolTimedOut | PoolClosed | WorkerCrashed | BeginFailed => true,
        Database(error) => {
            #[cfg(feature = "mysql")]
            match error.try_downcast_ref().map(sqlx::mysql::MySqlDatabaseError::number) {
                Some(MYSQL_PACKET_TOO_LARGE) => return false,
                Some(number) if MYSQL.contains(&number) => return true,
                _ => {}
            }
            error.code().is_some_and(|code| is_outage_code(&code))
        }
        _ => false,
    }
}

/// An SQLSTATE has five characters. SQLite's codes are numbers, whose lowest byte is the primary code.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
fn is_outage_code(code: &str) -> bool {
    match code.parse::<u32>() {
        Ok(number) if code.len() < 5 => SQLITE.contains(&(number & 0xff)),
        _ => STATES.iter().any(|class| code.starts_with(class)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_found_in_the_source_chain() {
        let outage = SendError::Unconfirmed(std::time::Duration::from_secs(1));
        assert!(is_outage(&outage));
        assert!(!is_outage(&SendError::Unroutable));
        assert!(is_outage(&crate::inbox::AdmitError::Database(Box::new(outage))));
    }

    #[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
    #[test]
    fn database_error_codes_identify_outages() {
        // An outdated snapshot, a deadlock, and a server that is starting.
        for code in ["5", "517", "40P01", "57P03", "25006"] {
            assert!(is_outage_code(code), "{code}");
        }
        // A duplicate key in both databases, a statement timeout, and a value that is too large for an index.
        for code in ["1555", "23505", "57014", "54000"] {
            assert!(!is_outage_code(code), "{code}");
        }
        assert!(is_outage(&crate::outbox::SaveError::Database(Box::new(sqlx::Error::PoolTimedOut))));
    }
}
