-- The outbox and inbox tables for SQLite. The manual's outbox.md specifies them.
-- For tables from before 0.5.0, run the script in upgrade/ first.

create table if not exists warren_outbox (
    number        integer primary key autoincrement,
    outbox        text not null,
    exchange      text not null,
    routing_key   text not null,
    properties    text not null,
    body          blob not null,
    status        integer not null default 0,
    attempts      integer not null default 0,
    next_attempt  integer not null,
    reason        text,
    message_group text check (typeof(message_group) <> 'blob')
);

create index if not exists warren_outbox_due on warren_outbox (outbox, next_attempt) where status = 0;
create index if not exists warren_outbox_ended on warren_outbox (outbox, status) where status <> 0;
create index if not exists warren_outbox_groups on warren_outbox (outbox, message_group, number)
    where message_group is not null;

create table if not exists warren_inbox (
    consumer    text not null,
    message_id  text not null,
    fingerprint blob not null,
    received    integer not null,
    primary key (consumer, message_id)
);

create index if not exists warren_inbox_received on warren_inbox (consumer, received);

create table if not exists warren_state (
    name  text primary key,
    value text not null
);
