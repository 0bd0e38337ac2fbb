package ops

import (
	"maps"
	"slices"
	"time"

	"outlog/consumer"
	"outlog/internal/headquarters"
	"outlog/internal/health"
	"outlog/internal/observe"
)

func counter(name, help string, read func(*snapshot) float64) metric {
	return metric{name, "counter", nil, help, func(s *snapshot, add adder) { add(read(s)) }}
}

func gauge(name, help string, read func(*snapshot) float64) metric {
	return metric{name, "gauge", nil, help, func(s *snapshot, add adder) { add(read(s)) }}
}

// stored is a gauge that the database has to be read for.
func stored(name, help string, read func(*snapshot) float64) metric {
	return metric{name, "gauge", nil, help, func(s *snapshot, add adder) {
		if s.readable {
			add(read(s))
		}
	}}
}

func observed(name, help string, read func(*snapshot) observe.Snapshot) metric {
	return metric{name, "histogram", nil, help, func(s *snapshot, _ adder) { s.histogram(read(s)) }}
}

// ofConsumer is a metric that each consumer of the program has.
func ofConsumer(kind, name, help string, read func(consumer.Status) float64) metric {
	return metric{name, kind, []string{"consumer"}, help, func(s *snapshot, add adder) {
		for _, c := range s.node.Consumers {
			add(read(c), c.Name)
		}
	}}
}

func ofConsumerObserved(name, help string, read func(consumer.Status) observe.Snapshot) metric {
	return metric{name, "histogram", []string{"consumer"}, help, func(s *snapshot, _ adder) {
		for _, c := range s.node.Consumers {
			s.histogram(read(c), c.Name)
		}
	}}
}

// ofCursor is one that each consumer in the database has, also one that the
// program does not know any more.
func ofCursor(name, help string, read func(*snapshot, cursor) float64) metric {
	return metric{name, "gauge", []string{"consumer"}, help, func(s *snapshot, add adder) {
		for _, c := range s.cursors {
			add(read(s, c), c.name)
		}
	}}
}

func ofParked(name, help string, read func(parked) float64) metric {
	return metric{name, "gauge", []string{"consumer", "state"}, help, func(s *snapshot, add adder) {
		for _, p := range s.parked {
			add(read(p), p.consumer, p.state)
		}
	}}
}

// ofSite is one that each site has, at headquarters.
func ofSite(kind, name, help string, read func(*snapshot, *headquarters.Site) float64) metric {
	return metric{name, kind, []string{"site"}, help, func(s *snapshot, add adder) {
		for i := range s.sites {
			add(read(s, &s.sites[i]), s.sites[i].Name)
		}
	}}
}

func flag(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// table is every metric. Names end in what they count: _total, _seconds, _bytes,
// _events; positions are places in the log.
var table = []metric{
	gauge("outlog_start_time_seconds", "When the program began, in seconds since 1970.", func(*snapshot) float64 { return float64(started.UnixMilli()) / 1000 }),
	gauge("outlog_not_ready_reasons", "Why GET /readyz answers 503: how many reasons it gives, 0 when it answers 200.", func(s *snapshot) float64 { return float64(len(health.Sentences(s.health))) }),
	{"outlog_health", "gauge", []string{"component", "symptom", "severity"}, "1 for each thing that is not as it should be, with the words of outlog doctor.", func(s *snapshot, add adder) {
		for _, r := range s.health {
			add(1, r.Component, r.Symptom, r.Severity)
		}
	}},
	gauge("outlog_database_readable", "Whether this scrape could read the database; what is read from there is missing if not.", func(s *snapshot) float64 { return flag(s.readable) }),

	stored("outlog_log_head_position", "Position of the last event; its rate is that of appends.", func(s *snapshot) float64 { return float64(s.log.head) }),
	stored("outlog_log_pruned_position", "Events up to this position may be gone.", func(s *snapshot) float64 { return float64(s.log.pruned) }),

	observed("outlog_commit_seconds", "Commits of the writer, with their fsync.", func(s *snapshot) observe.Snapshot { return s.writer.Commits }),
	observed("outlog_commit_callers", "Callers of Update that a commit was for.", func(s *snapshot) observe.Snapshot { return s.writer.Groups }),
	counter("outlog_commit_failures_total", "Transactions that could not be begun or committed.", func(s *snapshot) float64 { return float64(s.writer.Failed) }),
	observed("outlog_update_seconds", "Callbacks of Update: for so long all other writers wait.", func(s *snapshot) observe.Snapshot { return s.writer.Holds }),
	gauge("outlog_update_waiting", "Callers of Update that wait for their turn.", func(s *snapshot) float64 { return float64(s.writer.Waiting) }),
	gauge("outlog_update_holding_seconds", "How long the callback of Update that runs now has been running, 0: none runs.", func(s *snapshot) float64 { return s.holding.Seconds() }),
	{"outlog_update_slow_total", "counter", []string{"callback"}, "Callbacks of Update over 50 ms, by the function they are in.", func(s *snapshot, add adder) {
		for _, name := range slices.Sorted(maps.Keys(s.writer.Slow)) {
			add(float64(s.writer.Slow[name]), name)
		}
	}},

	stored("outlog_relay_position", "Events up to this position are on the stream, parked or skipped.", func(s *snapshot) float64 { return float64(s.log.relay) }),
	stored("outlog_relay_lag_events", "Positions between the relay and the log's head.", func(s *snapshot) float64 { return float64(s.log.relayLags) }),
	stored("outlog_relay_lag_seconds", "Age of the oldest event that is not published, 0: there is none.", func(s *snapshot) float64 { return s.log.relayLag }),
	observed("outlog_relay_publish_seconds", "From append until the broker has acknowledged.", func(s *snapshot) observe.Snapshot { return s.node.Relay.Latency }),
	counter("outlog_relay_refused_total", "Attempts that the broker refused.", func(s *snapshot) float64 { return float64(s.node.Relay.Refused) }),
	{"outlog_relay_reconciled_total", "counter", []string{"result"}, "Times that stream and log differed: the cursor was moved forward (advance) or back (rewind), or the stream was rebuilt (rebuild).", func(s *snapshot, add adder) {
		r := s.node.Relay
		add(float64(r.Advanced), "advance")
		add(float64(r.Rewound), "rewind")
		add(float64(r.Rebuilt), "rebuild")
	}},
	gauge("outlog_relay_outage", "Whether the broker or the database does not answer the relay, or the mirror in its place.", func(s *snapshot) float64 {
		return flag(!s.node.Relay.OutageSince.IsZero() || !s.node.Mirror.OutageSince.IsZero())
	}),

	gauge("outlog_broker_up", "Whether the broker runs and its last health check passed.", func(s *snapshot) float64 { return flag(s.node.BrokerUp) }),
	counter("outlog_broker_restarts_total", "Starts of the embedded server after the first, or connections to another.", func(s *snapshot) float64 { return float64(s.node.BrokerRestarts) }),
	counter("outlog_broker_quarantines_total", "Stores of the broker that were found damaged and moved away.", func(s *snapshot) float64 { return float64(s.node.BrokerQuarantines) }),

	ofCursor("outlog_consumer_position", "The consumer's cursor.", func(_ *snapshot, c cursor) float64 { return float64(c.position) }),
	ofCursor("outlog_consumer_lag_events", "Positions between the consumer and the log's head, of any type.", func(s *snapshot, c cursor) float64 { return float64(s.log.head - c.position) }),
	ofCursor("outlog_consumer_lag_seconds", "Age of the oldest event after the cursor, 0: there is none.", func(_ *snapshot, c cursor) float64 { return c.lag }),
	ofCursor("outlog_consumer_paused", "Whether a person has paused the consumer.", func(_ *snapshot, c cursor) float64 { return flag(c.paused) }),
	ofConsumer("gauge", "outlog_consumer_held", "Whether the consumer pauses by itself, because going on would do harm.", func(c consumer.Status) float64 { return flag(!c.PausedSince.IsZero()) }),
	ofConsumer("gauge", "outlog_consumer_database_trouble", "Whether the database keeps the consumer from going on.", func(c consumer.Status) float64 { return flag(!c.TroubleSince.IsZero()) }),
	ofConsumer("gauge", "outlog_consumer_without_stream", "Whether the stream does not answer and the log is read instead.", func(c consumer.Status) float64 { return flag(c.SourceDown) }),
	ofConsumer("counter", "outlog_consumer_applied_total", "Events applied.", func(c consumer.Status) float64 { return float64(c.Applied) }),
	ofConsumer("counter", "outlog_consumer_parked_total", "Events parked, including blocked ones.", func(c consumer.Status) float64 { return float64(c.Parked) }),
	ofConsumer("counter", "outlog_consumer_failed_total", "Attempts that failed and were counted.", func(c consumer.Status) float64 { return float64(c.Failed) }),
	ofConsumer("counter", "outlog_consumer_outages_total", "Attempts that a handler called an outage, and that were not counted.", func(c consumer.Status) float64 { return float64(c.Outages) }),
	ofConsumer("counter", "outlog_consumer_strays_total", "Deliveries that are not in the log, ignored.", func(c consumer.Status) float64 { return float64(c.Strays) }),
	ofConsumerObserved("outlog_consumer_apply_seconds", "From append until the effect was stored.", func(c consumer.Status) observe.Snapshot { return c.Latency }),
	ofConsumerObserved("outlog_consumer_handler_seconds", "Time in handlers.", func(c consumer.Status) observe.Snapshot { return c.Handlers }),
	ofConsumer("gauge", "outlog_consumer_handling_seconds", "How long the event that is longest in a handler has been there, 0: none is.", func(c consumer.Status) float64 { return c.HandlingFor.Seconds() }),

	ofParked("outlog_parked_events", "Events set aside and not applied, by consumer (relay: not published) and state: retrying, blocked, delayed, running, dead.", func(p parked) float64 { return p.count }),
	ofParked("outlog_parked_oldest_seconds", "How long the one set aside first has been.", func(p parked) float64 { return p.oldest }),

	gauge("outlog_upstream_position", "Events up to this position are at headquarters, or parked; 0 if there is none.", func(s *snapshot) float64 { return float64(s.node.Upstream.Position) }),
	gauge("outlog_upstream_outage", "Whether headquarters does not answer.", func(s *snapshot) float64 { return flag(!s.node.Upstream.OutageSince.IsZero()) }),
	ofSite("gauge", "outlog_site_unseen_seconds", "At headquarters: how long ago the site was last heard of; an idle one asks every minute.", func(s *snapshot, x *headquarters.Site) float64 { return max(0, s.now.Sub(x.LastSeen).Seconds()) }),
	ofSite("counter", "outlog_site_events_total", "Events taken from the site.", func(_ *snapshot, x *headquarters.Site) float64 { return float64(x.Events) }),
	ofSite("gauge", "outlog_site_lag_events", "Positions of the site's log that were not at headquarters when it was last heard of.", func(_ *snapshot, x *headquarters.Site) float64 { return float64(x.LagEvents) }),
	ofSite("gauge", "outlog_site_lag_seconds", "Age of the oldest event that was not there then, 0: there was none.", func(_ *snapshot, x *headquarters.Site) float64 { return x.LagSeconds }),

	stored("outlog_database_bytes", "Pages of the database in use.", func(s *snapshot) float64 { return float64(s.space.PageBytes * (s.space.Pages - s.space.Free)) }),
	stored("outlog_wal_bytes", "Size of the write-ahead log.", func(s *snapshot) float64 { return float64(s.wal.Bytes) }),
	stored("outlog_wal_pending_bytes", "How much of it is not in the database file yet.", func(s *snapshot) float64 { return float64(max(0, s.wal.Pending)) }),
	stored("outlog_wal_reading_seconds", "How long the oldest read of this program has been running, which the log is kept for, 0: none runs.", func(s *snapshot) float64 {
		if s.wal.Oldest == nil {
			return 0
		}
		return time.Since(s.wal.Oldest.Since).Seconds()
	}),
	{"outlog_disk_free_bytes", "gauge", nil, "Room on the disk of the database; missing where the system does not say.", func(s *snapshot, add adder) {
		if s.free >= 0 {
			add(float64(s.free))
		}
	}},
}
