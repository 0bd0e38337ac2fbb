package dispatch

import (
	"time"

	"outlog/internal/engine/parked"
)

// tenantFailures knows since when each tenant has failed, and whether another has succeeded meanwhile. The tenant is then
// overtaken, and its failures say nothing about the others. Checkpoints store this, for the health check and for the
// next start.
//
// A call that was running already at a tenant's first failure proves little, because all may have gone down at that
// moment. Its success counts only while one tenant fails alone.
type tenantFailures struct {
	byPrefix     map[string]*tenantFailure
	notOvertaken int
	changed      map[string]bool // the prefixes that the next checkpoint stores

	// These lists are oldest first, and may have failures that have left byPrefix.
	unproven  []*tenantFailure // No call that began later has succeeded.
	newest    []*tenantFailure // No call at all has succeeded since.
	tentative []*tenantFailure // These were the newest at the last success.
}

type tenantFailure struct {
	parked.FailingTenant
	lastSequence int  // the last request that had begun at the first failure
	isProven     bool // A later request has succeeded.
	isDormant    bool // The events that have failed are dead or discarded, so the next failure is a new one.
}

func newTenantFailures() *tenantFailures {
	return &tenantFailures{byPrefix: map[string]*tenantFailure{}, changed: map[string]bool{}}
}

func (s *tenantFailures) isFailing(prefix string) bool {
	failure := s.byPrefix[prefix]
	return failure != nil && !failure.isDormant
}

func (s *tenantFailures) isOvertaken(prefix string) bool {
	return s.isFailing(prefix) && s.byPrefix[prefix].IsOvertaken
}

func (s *tenantFailures) isBroken(prefix string) bool {
	return s.isFailing(prefix) && s.byPrefix[prefix].IsBroken(s.notOvertaken)
}

// add records a tenant's failure. lastSequence is that of the newest request. The ids without a colon are no tenant.
func (s *tenantFailures) add(prefix string, at time.Time, lastSequence int, isDown bool) {
	if prefix == "" {
		return
	}

	if !s.isFailing(prefix) {
		for _, failure := range s.tentative {
			s.setOvertaken(failure, failure.isProven)
		}
		s.tentative = nil

		s.remove(prefix)
		s.insert(&tenantFailure{FailingTenant: parked.FailingTenant{Prefix: prefix, Since: at}, lastSequence: lastSequence})
		s.changed[prefix] = true
	}

	if failure := s.byPrefix[prefix]; failure.IsDown != isDown {
		failure.IsDown = isDown
		s.changed[prefix] = true
	}
}

func (s *tenantFailures) insert(failure *tenantFailure) {
	s.byPrefix[failure.Prefix] = failure
	if !failure.IsOvertaken {
		s.notOvertaken++
		s.unproven = append(s.unproven, failure)
		s.newest = append(s.newest, failure)
	}
}

// restore adds the stored failures, unless a newer result is known.
func (s *tenantFailures) restore(stored []parked.FailingTenant) {
	for _, t := range stored {
		if s.byPrefix[t.Prefix] == nil && !s.changed[t.Prefix] {
			s.insert(&tenantFailure{FailingTenant: t, isDormant: !t.HasRetries})
		}
	}
}

func (s *tenantFailures) remove(prefix string) {
	if failure := s.byPrefix[prefix]; failure != nil {
		s.setOvertaken(failure, true) // It leaves the count.
		delete(s.byPrefix, prefix)
		s.changed[prefix] = true
	}
}

func (s *tenantFailures) markDormant(prefix string) {
	if failure := s.byPrefix[prefix]; failure != nil {
		failure.isDormant = true
	}
}

func (s *tenantFailures) setOvertaken(failure *tenantFailure, isOvertaken bool) {
	if s.byPrefix[failure.Prefix] != failure || failure.IsOvertaken == isOvertaken {
		return
	}

	failure.IsOvertaken = isOvertaken
	s.changed[failure.Prefix] = true
	if isOvertaken {
		s.notOvertaken--
	} else {
		s.notOvertaken++
	}
}

// overtake records the success of a request. It returns the prefixes of the tenants for which this is the first success of
// a request that began after their failure.
func (s *tenantFailures) overtake(sequence int) (prefixes []string) {
	if s.notOvertaken == 1 {
		for _, failure := range s.newest {
			s.setOvertaken(failure, true)
		}
		s.tentative = append(s.tentative, s.newest...)
	}
	s.newest = nil

	for len(s.unproven) > 0 && s.unproven[0].lastSequence < sequence {
		failure := s.unproven[0]
		s.unproven = s.unproven[1:]
		failure.isProven = true
		s.setOvertaken(failure, true)
		prefixes = append(prefixes, failure.Prefix)
	}
	return prefixes
}

// takeChanges returns the tenants whose rows a checkpoint must write. Those that no longer fail have only a prefix.
func (s *tenantFailures) takeChanges() (tenants []parked.FailingTenant) {
	for prefix := range s.changed {
		if failure := s.byPrefix[prefix]; failure != nil {
			tenants = append(tenants, failure.FailingTenant)
		} else {
			tenants = append(tenants, parked.FailingTenant{Prefix: prefix})
		}
	}
	clear(s.changed)
	return tenants
}
