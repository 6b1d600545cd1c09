-- The trigger's function as release 0.5.0 created it.

create or replace function warren_outbox_renumber() returns trigger language plpgsql security definer
    set search_path = pg_catalog, pg_temp set enable_seqscan = off
    as 'begin
        execute format(''update %s set number = default where ctid = $1'', tg_relid::regclass) using new.ctid;
        return null;
    end';
