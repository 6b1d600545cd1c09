-- The outbox and inbox tables for PostgreSQL. The manual's outbox.md specifies them.
-- For tables from before 0.5.0, run the script in upgrade/ first.

create table if not exists warren_outbox (
    number        bigint generated always as identity primary key,
    outbox        text not null,
    exchange      text not null,
    routing_key   text not null,
    properties    text not null,
    body          bytea not null,
    status        smallint not null default 0,
    attempts      integer not null default 0,
    next_attempt  bigint not null,
    reason        text,
    message_group text
);

create index if not exists warren_outbox_due on warren_outbox (outbox, next_attempt) where status = 0;
create index if not exists warren_outbox_ended on warren_outbox (outbox, status) where status <> 0;
create index if not exists warren_outbox_groups on warren_outbox (outbox, message_group, number)
    where message_group is not null;

-- A group is sent in the order of its numbers, so its rows get new ones when they commit. A scan
-- would make serializable transactions conflict, so only a row that an update has moved is looked
-- up by its number. The function runs as its owner, so that applications need only the INSERT
-- privilege, and no other role may use it for a table of its own.
create or replace function warren_outbox_renumber() returns trigger language plpgsql security definer
    set search_path = pg_catalog, pg_temp set enable_seqscan = off
    as 'declare
        renumbered bigint;
    begin
        execute format(''update %s set number = default where ctid = $1'', tg_relid::regclass) using new.ctid;
        get diagnostics renumbered = row_count;
        if renumbered = 0 then
            execute format(''update %s set number = default where number = $1'', tg_relid::regclass) using new.number;
        end if;
        return null;
    end';
revoke all on function warren_outbox_renumber() from public;
drop trigger if exists warren_outbox_renumber on warren_outbox;
create constraint trigger warren_outbox_renumber after insert on warren_outbox initially deferred
    for each row when (new.message_group is not null) execute function warren_outbox_renumber();

create table if not exists warren_inbox (
    consumer    text not null,
    message_id  text not null,
    fingerprint bytea not null,
    received    bigint not null,
    primary key (consumer, message_id)
);

create index if not exists warren_inbox_received on warren_inbox (consumer, received);

create table if not exists warren_state (
    name  text primary key,
    value text not null
);
