//go:build wine

package platform

import _ "unsafe" // for go:linkname

// Wine 8 does not support the system call with which os.RemoveAll deletes files. So the builds that
// .ci/full runs under Wine select Go's fallback, and need -ldflags -checklinkname=0. Releases do
// not include this file.
//
//go:linkname deleteAsBefore internal/syscall/windows.TestDeleteatFallback
var deleteAsBefore bool

func init() { deleteAsBefore = true }
