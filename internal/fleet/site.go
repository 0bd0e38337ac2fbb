package fleet

import (
	"errors"
	"regexp"
)

// SitePattern matches a valid site name. The name is used as a token of a NATS subject, and as
// a prefix of the site's aggregate ids.
var SitePattern = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

// ErrSite is returned for a name that does not match SitePattern; the caller should choose
// another name.
var ErrSite = errors.New("a site's name has 1 to 64 letters, digits, '-' and '_'")

// SubjectPattern matches the subjects that headquarters may subscribe to. The last token is a
// site's name, or * for any site.
var SubjectPattern = regexp.MustCompile(`^([^\s.>]+\.)+(\*|[A-Za-z0-9_-]{1,64})$`)
