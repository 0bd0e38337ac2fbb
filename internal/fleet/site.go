package fleet

import (
	"errors"
	"regexp"
)

// SiteForm is what a site may be called: its name is a token of a subject, and begins the
// ids of its aggregates.
var SiteForm = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

// ErrSite is returned for another name; the caller should choose one of 1 to 64 letters,
// digits, '-' and '_'.
var ErrSite = errors.New("a site's name has 1 to 64 letters, digits, '-' and '_'")

// SubjectForm is what headquarters may listen to: the last token is a site's name, or * for any.
var SubjectForm = regexp.MustCompile(`^([^\s.>]+\.)+(\*|[A-Za-z0-9_-]{1,64})$`)
