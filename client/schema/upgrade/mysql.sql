-- Upgrades tables from before 0.5.0. Run ../mysql.sql afterwards.

alter table warren_outbox
    add column message_group varbinary(255),
    add index warren_outbox_groups (outbox, message_group, number);
