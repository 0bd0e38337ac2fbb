package dispatch

import (
	"time"

	"outlog/internal/engine/parked"
)

// tenantFailures knows since when each tenant has failed, and whether another has succeeded meanwhile. The tenant is then
// broken, and its failures say nothing about the others. Checkpoints store this, for the health check and for the next
// start.
type tenantFailures struct {
	byPrefix     map[string]*tenantFailure
	notOvertaken []*tenantFailure // oldest first; some may have left byPrefix
	changed      map[string]bool  // the prefixes that the next checkpoint stores
}

type tenantFailure struct {
	parked.FailingTenant
	lastSequence int  // the last request that had begun at the first failure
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

// add records a tenant's failure. lastSequence is that of the newest request. The ids without a colon are no tenant.
func (s *tenantFailures) add(prefix string, at time.Time, lastSequence int, isDown bool) {
	if prefix == "" {
		return
	}
	if !s.isFailing(prefix) {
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
		s.notOvertaken = append(s.notOvertaken, failure)
	}
}

func (s *tenantFailures) remove(prefix string) {
	if s.byPrefix[prefix] != nil {
		delete(s.byPrefix, prefix)
		s.changed[prefix] = true
	}
}

func (s *tenantFailures) markDormant(prefix string) {
	if failure := s.byPrefix[prefix]; failure != nil {
		failure.isDormant = true
	}
}

// overtake records the success of a request, and returns the prefixes of the tenants that are broken from now on. A request
// that was running already when a tenant began to fail shows nothing, because all may have gone down at that moment.
func (s *tenantFailures) overtake(sequence int) (prefixes []string) {
	for len(s.notOvertaken) > 0 && s.notOvertaken[0].lastSequence < sequence {
		failure := s.notOvertaken[0]
		s.notOvertaken = s.notOvertaken[1:]
		if s.byPrefix[failure.Prefix] == failure {
			failure.IsOvertaken = true
			s.changed[failure.Prefix] = true
			prefixes = append(prefixes, failure.Prefix)
		}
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
