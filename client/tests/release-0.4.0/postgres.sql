-- The tables as release 0.4.0 created them.

create table if not exists warren_outbox (
    number       bigint generated always as identity primary key,
    outbox       text not null,
    exchange     text not null,
    routing_key  text not null,
    properties   text not null,
    body         bytea not null,
    status       smallint not null default 0,
    attempts     integer not null default 0,
    next_attempt bigint not null,
    reason       text
);

create index if not exists warren_outbox_due on warren_outbox (outbox, next_attempt) where status = 0;
create index if not exists warren_outbox_ended on warren_outbox (outbox, status) where status <> 0;

create table if not exists warren_inbox (
    consumer    text not null,
    message_id  text not null,
    fingerprint bytea not null,
    received    bigint not null,
    primary key (consumer, message_id)
);

create index if not exists warren_inbox_received on warren_inbox (consumer, received);
