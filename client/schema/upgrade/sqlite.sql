-- Upgrades tables from before 0.5.0. Run ../sqlite.sql afterwards.

alter table warren_outbox add column message_group text check (typeof(message_group) <> 'blob');
