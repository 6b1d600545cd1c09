-- The outbox and inbox tables for MySQL and MariaDB.
--
-- Times are milliseconds since 1970. A status is 0 while the message is to be sent, 1 if no queue
-- was bound for it, 2 if it was given up after its last attempt. Confirmed messages are deleted.
-- `properties` is a JSON object: message_id, content_type, priority, correlation_id, reply_to,
-- expiration (ms), type, timestamp (s), transient, headers. A missing property is not set.
--
-- Names and message IDs are varbinary, because text collations ignore case, accents or trailing
-- spaces, and would treat different messages as duplicates. Every index stays below 767 bytes, the
-- limit of the oldest row formats.

create table if not exists warren_outbox (
    number       bigint not null auto_increment primary key,
    outbox       varbinary(255) not null,
    exchange     varchar(255) not null,
    routing_key  varchar(255) not null,
    properties   longtext not null,
    body         longblob not null,
    status       smallint not null default 0,
    attempts     integer not null default 0,
    next_attempt bigint not null,
    reason       text,
    index warren_outbox_due (outbox, status, next_attempt)
) engine = InnoDB, character set = utf8mb4;

-- The messages that consumers have processed. A fingerprint is the SHA-256 of a message's body.
create table if not exists warren_inbox (
    consumer    varbinary(255) not null,
    message_id  varbinary(255) not null,
    fingerprint varbinary(32) not null,
    received    bigint not null,
    primary key (consumer, message_id),
    index warren_inbox_received (consumer, received)
) engine = InnoDB;
