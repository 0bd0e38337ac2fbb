package platform

import (
	"path/filepath"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/windows"
)

func TestPrivateDirectoryAdmitsNoOtherUser(t *testing.T) {
	user, err := windows.GetCurrentProcessToken().GetTokenUser()
	require.NoError(t, err)
	const system, administrators = "S-1-5-18", "S-1-5-32-544"
	dir := filepath.Join(t.TempDir(), "shop", "data")

	require.NoError(t, MkdirAllPrivate(dir))
	require.NoError(t, MkdirAllPrivate(dir), "it exists already")

	descriptor, err := windows.GetNamedSecurityInfo(dir, windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION)
	require.NoError(t, err)
	list, _, err := descriptor.DACL()
	require.NoError(t, err)
	require.NotZero(t, list.AceCount)
	for i := range uint32(list.AceCount) {
		var entry *windows.ACCESS_ALLOWED_ACE
		require.NoError(t, windows.GetAce(list, i, &entry))
		trustee := (*windows.SID)(unsafe.Pointer(&entry.SidStart)).String()
		require.Contains(t, []string{user.User.Sid.String(), system, administrators}, trustee)
	}
}
