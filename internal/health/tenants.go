package health

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/internal/health/rules"
	"outlog/store"
)

// A broken tenant is a warning, and never a stall. So a check leaves its events out of the facts about a stall, and judges
// the rest as it does without tenants.

// maxNamedTenants limits each list of tenants that is shown to people.
const maxNamedTenants = 5

// readBrokenTenants returns a consumer's broken tenants, newest first.
func readBrokenTenants(ctx context.Context, q store.Querier, name string) ([]parked.FailingTenant, error) {
	failing, err := parked.ReadFailingTenants(ctx, q, name)
	if err != nil {
		return nil, err
	}

	notOvertaken := 0
	for _, t := range failing {
		if !t.IsOvertaken {
			notOvertaken++
		}
	}
	return slices.DeleteFunc(failing, func(t parked.FailingTenant) bool { return !t.IsBroken(notOvertaken) }), nil
}

// withRetries leaves out the tenants whose events have all died, because the warning about dead events covers those.
func withRetries(tenants []parked.FailingTenant) []parked.FailingTenant {
	return slices.DeleteFunc(slices.Clone(tenants), func(t parked.FailingTenant) bool { return !t.HasRetries })
}

// excusedPrefixes returns the prefixes of the tenants whose events cause no stall. There are none while something holds
// all tenants back.
func (c *ConsumerFacts) excusedPrefixes() (prefixes []string) {
	isBackingOff := !c.Live.PausedSince.IsZero()
	if isBackingOff || c.hasNoWorker() {
		return nil
	}

	for _, t := range c.Pending.BrokenTenants {
		prefixes = append(prefixes, t.Prefix)
	}
	return prefixes
}

// newestLongBroken returns the index of the newest tenant that has failed for long enough to cause a message, or -1.
func newestLongBroken(tenants []parked.FailingTenant, now time.Time) int {
	return slices.IndexFunc(tenants, func(t parked.FailingTenant) bool { return now.Sub(t.Since) >= rules.LongFailureTime })
}

// addTenantFacts lets each newly broken tenant cause a message.
func (c *ConsumerFacts) addTenantFacts(facts *rules.Facts, now time.Time) {
	broken := withRetries(c.Pending.BrokenTenants)
	if i := newestLongBroken(broken, now); i >= 0 {
		facts.NewestBrokenTenant = broken[i].Since.UnixMicro()
	}
}

// withBrokenTenants adds the newest broken tenants to the reason about a consumer's failing events.
func (c *ConsumerFacts) withBrokenTenants(reason Reason, now time.Time) Reason {
	broken := withRetries(c.Pending.BrokenTenants)
	if len(broken) == 0 {
		return reason
	}

	// The tenant that has caused the last message must be named, however many have begun to fail since.
	named := broken[:min(len(broken), maxNamedTenants)]
	if i := newestLongBroken(broken, now); i >= len(named) {
		named[len(named)-1] = broken[i]
	}

	var earlier []string
	for _, t := range named[1:] {
		earlier = append(earlier, human.Printable(parked.TenantName(t.Prefix)))
	}
	if unnamed := len(broken) - len(named); unnamed > 0 {
		earlier = append(earlier, "and "+human.Count(int64(unnamed), "other", "others"))
	}

	newest := parked.TenantName(broken[0].Prefix)
	reason.Detail += fmt.Sprintf("; the tenant %s has had no success since %s", human.Printable(newest), formatTime(broken[0].Since, now))
	if len(earlier) > 0 {
		reason.Detail += " (broken before it: " + strings.Join(earlier, ", ") + ")"
	}
	reason.Advice = fmt.Sprintf("`outlog deliveries --target %s --tenant %s` shows that tenant's events; %s",
		human.ShellQuote(c.Name), human.ShellQuote(newest), reason.Advice)
	return reason
}

// TenantReport names the tenants of a consumer that an operator may be looking for.
type TenantReport struct {
	Broken      []BrokenTenant           `json:"broken"` // newest first
	BrokenCount int                      `json:"broken_count"`
	Backlogs    []delivery.TenantBacklog `json:"backlogs"` // largest first
}

// BrokenTenant is a tenant whose calls fail, although the consumer works.
type BrokenTenant struct {
	Name         string    `json:"name"`
	FailingSince time.Time `json:"failing_since"`
}

// UnnamedBroken counts the broken tenants that Broken has no space for.
func (r *TenantReport) UnnamedBroken() int { return r.BrokenCount - len(r.Broken) }

// ReadTenants sets c.Tenants, if the consumer has tenants.
func (c *Consumer) ReadTenants(ctx context.Context, q store.Querier) error {
	hasTenants, err := parked.HasTenants(ctx, q, c.Name)
	if err != nil {
		return err
	}
	if !hasTenants {
		return nil
	}

	broken, err := readBrokenTenants(ctx, q, c.Name)
	if err != nil {
		return err
	}
	broken = withRetries(broken)

	backlogs, err := delivery.LargestBacklogs(ctx, q, c.Name, c.Position, maxNamedTenants)
	if err != nil {
		return err
	}

	// JSON gets empty arrays, and not null.
	c.Tenants = &TenantReport{Broken: []BrokenTenant{}, BrokenCount: len(broken), Backlogs: append([]delivery.TenantBacklog{}, backlogs...)}
	for _, t := range broken[:min(len(broken), maxNamedTenants)] {
		c.Tenants.Broken = append(c.Tenants.Broken, BrokenTenant{Name: parked.TenantName(t.Prefix), FailingSince: t.Since})
	}
	return nil
}

// NoTenantIDsWarning says that a setting which turns tenants on has found none.
func NoTenantIDsWarning(setting string) string {
	return setting + " has no effect, because none of the recent aggregate ids has a colon; " +
		"begin each new id with its tenant, as in acme:17"
}
