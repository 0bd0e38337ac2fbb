package ops

import "outlog/internal/fleet/subscription"

// perSource returns a metric with one sample for each subscription of the program whose value is known.
func perSource(kind, name, help string, read func(subscription.Status) (value float64, isKnown bool)) metric {
	return metric{
		name:   name,
		kind:   kind,
		labels: []string{"source"},
		help:   help,
		collect: func(s *snapshot, emit emitFunc) {
			for _, source := range s.subscriptions {
				if value, isKnown := read(source); isKnown && source.State != subscription.Former {
					emit(value, source.Name)
				}
			}
		},
	}
}

func sourceUp(s subscription.Status) (float64, bool) {
	return boolToFloat(s.State == subscription.Receiving), true
}

func sourceLag(s subscription.Status) (float64, bool) {
	if s.Lag == nil {
		return 0, false
	}
	return float64(*s.Lag), true
}

func sourceLastContact(s subscription.Status) (float64, bool) {
	if s.LastContact == nil {
		return 0, true
	}
	return float64(s.LastContact.UnixMilli()) / 1000, true
}

func sourceDrops(s subscription.Status) (float64, bool) {
	var events int64
	for _, drop := range s.Dropped {
		events += drop.Events
	}
	return float64(events), true
}
