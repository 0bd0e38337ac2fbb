package subscription

import (
	"fmt"

	"outlog/internal/base/human"
	"outlog/internal/maintenance/health"
)

// Reasons returns a subscription's problems, and how to heal them.
func (s Status) Reasons() (reasons []health.Reason) {
	component := health.Stage(health.SubscriptionStage, s.Name)

	switch {
	case s.State == Former:
		reasons = append(reasons, health.SubscriptionLeft.Reason(component,
			"the program no longer subscribes to this source; its cursor and ids are kept for a rollback",
			fmt.Sprintf("if that is final, run `outlog subscriptions remove %s`", s.Name)))
	case s.State == OtherLog, s.State == Copy:
		reasons = append(reasons, health.SubscriptionHeld.ReasonSince(component, s.Since, s.Reason, s.advice()))
	case s.State.isWaiting(): // Even a gap may close by itself, while the source is rebuilding its stream.
		reasons = append(reasons, health.SubscriptionWaits.ReasonSince(component, s.Since, s.Reason, s.advice()))
	}

	for _, drop := range s.Dropped {
		if drop.Consumer == "" {
			continue
		}
		reasons = append(reasons, health.RoutedTypeDropped.Reason(component,
			fmt.Sprintf("Types has dropped %s of type %s, for which consumer %s has a route",
				human.Count(drop.Events, "event", "events"), human.Printable(drop.Type), human.Printable(drop.Consumer)),
			"add the type to the subscription's Types; the events that were dropped do not arrive again"))
	}
	return reasons
}

// advice says how to end a wait.
func (s Status) advice() string {
	accept := fmt.Sprintf("`outlog subscriptions accept %s`", s.Name)

	switch s.State {
	case NoStream:
		return fmt.Sprintf("start the source with NATS.Name %q on this server, or correct the subscription's Name", s.Name)
	case NoTally:
		return "upgrade the source to outlog 0.9, and let it append any event; the waiting events then arrive too"
	case NoSpace, NotStored:
		return "free some disk space, prune the log or raise MaxDisk; the events wait on the source's stream until they expire"
	case Gap:
		return s.gapAdvice(accept)
	case OtherLog:
		return "check that this is the right server; if the source's database was replaced on purpose, run " + accept
	case Copy:
		return "if the original is gone for good, run `outlog identity keep`; " +
			"if it still runs, stop this copy, run `outlog identity new`, and give it its own NATS.Name and Subject; " +
			"both then handle each event"
	}
	return "check the NATS server or the source's listener, and the credentials; the subscription continues by itself"
}

// gapAdvice says when a rebuild helps. It can also delete the only copy of an event, or bring back old history.
func (s Status) gapAdvice(accept string) string {
	rebuild := fmt.Sprintf("if the source has pruned nothing after its position %d, raise its StreamMaxAge and StreamMaxBytes "+
		"and delete its stream, which it then rebuilds", s.Position)

	if s.isGapCertain {
		return rebuild + "; otherwise keep the stream, and run " + accept + " to continue with what it has"
	}
	return "if the source was restored or rolled back, and no unread message has expired, keep the stream and run " + accept +
		"; otherwise, " + rebuild
}
