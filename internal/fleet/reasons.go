package fleet

import (
	"fmt"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/health"
)

// CredentialsComponent is the health component of the credentials and certificates of NATS connections.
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
