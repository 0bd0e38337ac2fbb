package fleet

import (
	"fmt"
	"strings"
	"time"

	"outlog/broker"
	"outlog/internal/base/human"
	"outlog/internal/maintenance/health"
)

// expiryShown is how long before credentials expire a warning says so.
const expiryShown = 30 * 24 * time.Hour

// Expiry returns a warning if the credentials of a line expire soon, or have expired.
func Expiry(line *broker.Line, now time.Time) []health.Reason {
	end := line.Expires()
	if end.IsZero() || end.Sub(now) > expiryShown {
		return nil
	}
	verb := "expire"
	if end.Before(now) {
		verb = "expired"
	}
	kind := health.CredentialsOld
	if health.RenewalOverdue(time.Time{}, end, now) {
		kind = health.Expires
	}
	return []health.Reason{kind.Of(Credentials, fmt.Sprintf("the credentials for the NATS servers %s at %s", verb, end.Format(time.RFC3339)),
		"replace the .creds file; the next connection reads it, without a restart")}
}

// Credentials is the component of the reasons of Expiry.
const Credentials = "credentials"

// NotConnected returns the reason for a site to which headquarters has never responded.
func NotConnected(cause string) health.Reason {
	return health.SiteUnconnected.Of(Component, "not connected yet: "+cause,
		"check the address, the token or credentials, and that headquarters is running; events wait in the log meanwhile")
}

// Rivalry returns the reason for a site that gets responses from the two headquarters of names.
func Rivalry(site string, names []string) health.Reason {
	return health.TwoHeadquarters.Of(Component, fmt.Sprintf("two headquarters respond to site %s: %s", site, human.Printable(strings.Join(names, " and "))),
		"stop one of them, or give each its own `collect.subject`; until then events may be delivered twice, or reach only one")
}
