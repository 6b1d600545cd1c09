-- An SQLite database as the libraries of release 0.2.0 left it. The Spring starter wrote the first
-- outbox row and the inbox row, whose message body is "an entry". The Rust library wrote the second
-- outbox row; only its outbox and destination were changed to match the first.

create table warren_outbox ( number integer primary key autoincrement, outbox text not null, exchange text not null, routing_key text not null, properties text not null, body blob not null, status integer not null default 0, attempts integer not null default 0, next_attempt integer not null, reason text );
create index warren_outbox_due on warren_outbox (outbox, next_attempt) where status = 0;
create index warren_outbox_ended on warren_outbox (outbox, status) where status <> 0;
create table warren_inbox ( consumer text not null, message_id text not null, fingerprint blob not null, received integer not null, primary key (consumer, message_id) );
create index warren_inbox_received on warren_inbox (consumer, received);

insert into warren_outbox values (1, 'ledger', '', 'released', '{"message_id":"from Java","timestamp":1798249680,"content_type":"application/json","priority":3,"headers":{"tenant":"acme","x-deduplication-header":"from Java"}}', x'2274656122', 0, 0, 1798249685828, null);
insert into warren_outbox values (2, 'ledger', '', 'released', '{"message_id":"3056000268615686312","content_type":"application/json","timestamp":1798249361}', cast('3056000268615686312' as blob), 0, 0, 1798249366403, null);
insert into warren_inbox values ('packing', 'known', x'9FB7F2FFA7E75BA5D5017C2B5B651A7D256016CA891C74CA01CB651D6781A6E9', 1798249680924);

-- Both rows are due, whatever the clock says.
update warren_outbox set next_attempt = number;
