-- Upgrades tables from before 0.5.0. Run ../postgres.sql afterwards.

alter table warren_outbox add column if not exists message_group text;
