-- The tables as release 0.4.0 created them.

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

create table if not exists warren_inbox (
    consumer    varbinary(255) not null,
    message_id  varbinary(255) not null,
    fingerprint varbinary(32) not null,
    received    bigint not null,
    primary key (consumer, message_id),
    index warren_inbox_received (consumer, received)
) engine = InnoDB;
