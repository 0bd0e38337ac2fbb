-- +goose Up

DROP VIEW IF EXISTS outbox_status;

ALTER TABLE outbox ADD COLUMN checksum INTEGER;
ALTER TABLE outlog_meta ADD COLUMN tally INTEGER;
ALTER TABLE outlog_consumers ADD COLUMN tally INTEGER;

-- The view keeps the columns that it had.
CREATE VIEW outbox_status AS
SELECT o.position, o.event_id, o.aggregate_type, o.aggregate_id, o.aggregate_version, o.previous_position,
       o.type, o.schema_version, o.content_type, o.payload, o.headers, o.created_at,
       CASE WHEN k.state = 'dead' THEN 'dead'
            WHEN k.event_id IS NOT NULL THEN 'parked'
            WHEN p.first_position IS NOT NULL OR EXISTS (SELECT 1 FROM outlog_relay WHERE name = 'mirror') THEN 'published'
            WHEN o.position <= (SELECT position FROM outlog_relay WHERE name = 'main') THEN 'skipped'
            ELSE 'pending' END AS state,
       CASE WHEN k.event_id IS NULL THEN p.last_stream_seq -
            (SELECT count(*) FROM outbox later WHERE later.position > o.position AND later.position <= p.last_position) END AS stream_seq,
       CASE WHEN k.event_id IS NULL THEN p.published_at END AS published_at
  FROM outbox o
  LEFT JOIN outlog_publications p
    ON p.first_position = (SELECT max(q.first_position) FROM outlog_publications q WHERE q.first_position <= o.position)
   AND p.last_position >= o.position
  LEFT JOIN outlog_parked k ON k.consumer = 'relay' AND k.event_id = o.event_id;

-- +goose Down
SELECT 'the log is not taken down';
