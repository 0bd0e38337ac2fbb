package fleet

import (
	"fmt"
	"strings"
	"time"

	"outlog/broker"
	"outlog/internal/base/human"
	"outlog/internal/upkeep/health"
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
	return []health.Reason{{Component: "credentials", Symptom: health.Apart, Severity: health.Warning,
		Detail: fmt.Sprintf("the credentials for the NATS servers %s at %s", verb, end.Format(time.RFC3339)),
		Advice: "replace the .creds file; the next connection reads it, without a restart"}}
}

// NotConnectedYet precedes the cause in the detail of NotConnected.
const NotConnectedYet = "not connected yet: "

// NotConnected returns the reason for a site to which headquarters has never responded.
func NotConnected(cause string) health.Reason {
	return health.Reason{Component: Component, Symptom: health.Unconnected, Severity: health.Problem, Detail: NotConnectedYet + cause,
		Advice: "check the address, the token or credentials, and that headquarters is running; events wait in the log meanwhile"}
}

// Rivalry returns the reason for a site that gets responses from the two headquarters of names.
func Rivalry(site string, names []string) health.Reason {
	return health.Reason{Component: Component, Symptom: health.Rivals, Severity: health.Problem,
		Detail: fmt.Sprintf("two headquarters respond to site %s: %s", site, human.Printable(strings.Join(names, " and "))),
		Advice: "stop one of them, or give each its own `collect.subject`; until then events may be delivered twice, or reach only one"}
}
