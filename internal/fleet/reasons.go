package fleet

import (
	"fmt"
	"strings"
	"time"

	"outlog/broker"
	"outlog/internal/base/human"
	"outlog/internal/maintenance/health"
)

// expiryWarningPeriod is how long before credentials expire outlog starts to warn about them.
const expiryWarningPeriod = 30 * 24 * time.Hour

// ExpiryReasons returns a warning if the credentials of a connection expire soon, or have expired.
func ExpiryReasons(conn *broker.Line, now time.Time) []health.Reason {
	expiresAt := conn.Expires()
	if expiresAt.IsZero() || expiresAt.Sub(now) > expiryWarningPeriod {
		return nil
	}

	verb := "expire"
	if expiresAt.Before(now) {
		verb = "expired"
	}

	// The warning starts as a note. From one week before the expiry, it makes the health degraded.
	kind := health.CredentialsOld
	var unknownIssueTime time.Time
	if health.IsRenewalOverdue(unknownIssueTime, expiresAt, now) {
		kind = health.ExpiresSoon
	}

	detail := fmt.Sprintf("the credentials for the NATS servers %s at %s", verb, expiresAt.Format(time.RFC3339))
	return []health.Reason{kind.Reason(CredentialsComponent, detail,
		"replace the .creds file; the next connection reads it, without a restart")}
}

// CredentialsComponent is the health component of the warnings from ExpiryReasons.
const CredentialsComponent = "credentials"

// NotConnectedReason returns the health reason for a site to which headquarters has never
// responded.
func NotConnectedReason(cause string) health.Reason {
	return health.SiteUnconnected.Reason(Component, "not connected yet: "+cause,
		"check the address, the token or credentials, and that headquarters is running; events wait in the log meanwhile")
}

// TwoHeadquartersReason returns the health reason for a site that gets responses from both of
// the named headquarters.
func TwoHeadquartersReason(site string, names []string) health.Reason {
	both := human.Printable(strings.Join(names, " and "))
	return health.TwoHeadquarters.Reason(Component,
		fmt.Sprintf("two headquarters respond to site %s: %s", site, both),
		"stop one of them, or give each its own `collect.subject`; "+
			"until then events may be delivered twice, or reach only one")
}
