package released

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRestoredLogContinues(t *testing.T) {
	eachVersionWith(t, "restored", func(t *testing.T, version string) {
		requireBackupContinues(t, currentInstallation(t, unpack(t, version, "restored")))
	})
}

func TestRegularBackupRestores(t *testing.T) {
	eachVersionWith(t, "backup", func(t *testing.T, version string) {
		in := currentInstallation(t, t.TempDir()).Sending(NewReceiver(t, nil))
		original := unpack(t, version, "backup")
		for _, name := range []string{"outlog.yaml", "backups", "crm.secret"} {
			require.NoError(t, os.Rename(filepath.Join(original, name), filepath.Join(in.Dir, name)))
		}

		in.Do("restore backups --yes")

		requireBackupContinues(t, in)
	})
}

// requireBackupContinues starts an installation that has the state of the recorded backup.
func requireBackupContinues(t *testing.T, in Installation) {
	receiver := NewReceiver(t, nil)
	in = in.Sending(receiver)
	secret, err := os.ReadFile(filepath.Join(in.Dir, "crm.secret"))
	require.NoError(t, err)

	service := in.Start("run")
	in.Do("resume crm")
	in.Emit("OrderPlaced", "waiting-2")
	in.Until("the new event is delivered", receiver.Has("crm", "waiting-2"))
	service.Stop()

	var names []string
	for _, arrival := range receiver.Arrivals() {
		names = append(names, arrival.Name())
		requireSigned(t, arrival, arrival.Header.Get("webhook-id"), string(secret))
	}
	require.Equal(t, []string{"waiting-1", "waiting-2"}, names)
	in.Do("verify")
}
