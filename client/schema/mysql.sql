-- The outbox and inbox tables for MySQL and MariaDB. The manual's outbox.md specifies them.
-- For tables from before 0.5.0, run the script in upgrade/ first.
--
-- Names and message IDs are varbinary, because text collations ignore case, accents or trailing
-- spaces, and would treat different messages as duplicates. Every index stays below 767 bytes, the
-- limit of the oldest row formats.

create table if not exists warren_outbox (
    number        bigint not null auto_increment primary key,
    outbox        varbinary(255) not null,
    exchange      varchar(255) not null,
    routing_key   varchar(255) not null,
    properties    longtext not null,
    body          longblob not null,
    status        smallint not null default 0,
    attempts      integer not null default 0,
    next_attempt  bigint not null,
    reason        text,
    message_group varbinary(255),
    index warren_outbox_due (outbox, status, next_attempt),
    index warren_outbox_groups (outbox, message_group, number)
) engine = InnoDB, character set = utf8mb4;

create table if not exists warren_inbox (
    consumer    varbinary(255) not null,
    message_id  varbinary(255) not null,
    fingerprint varbinary(32) not null,
    received    bigint not null,
    primary key (consumer, message_id),
    index warren_inbox_received (consumer, received)
) engine = InnoDB;

create table if not exists warren_state (
    name  varbinary(300) not null primary key,
    value varchar(100) not null
) engine = InnoDB, character set = ascii;
