//go:build wine

package platform

import _ "unsafe" // for go:linkname

// Wine 8 lacks the way in which os.RemoveAll deletes files, so the builds that .ci/full runs there
// select Go's older way. They need -ldflags -checklinkname=0. No release has this file.
//
//go:linkname deleteAsBefore internal/syscall/windows.TestDeleteatFallback
var deleteAsBefore bool

func init() { deleteAsBefore = true }
