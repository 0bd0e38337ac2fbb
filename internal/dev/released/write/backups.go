package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/released"
)

// leaveBackup leaves one regular backup of a log and an application's file. It has a delivered event, and one
// that waits for its paused target. A third event follows the backup.
func leaveBackup(in released.Installation) {
	receiver := released.NewReceiver(in.T, nil)
	in = in.Sending(receiver)
	in.CreateTable()
	in.Write("outlog.yaml", released.ConfigWithoutBackups)

	service := in.Start("run")
	in.Emit("OrderPlaced", "delivered-1")
	in.Until("the first event is delivered", receiver.Has("crm", "delivered-1"))
	in.Do("pause crm")
	in.Emit("OrderPlaced", "waiting-1")
	in.Until("the second event is imported", holds(in, logFile, `SELECT count(*) = 2 FROM outbox`))
	in.Write("crm.secret", in.Do("secret crm"))
	service.Stop()

	require.NoError(in.T, os.Mkdir(filepath.Join(in.Dir, "backups"), 0o700))
	in.Write("outlog.yaml", released.BackupConfig)
	service = in.Start("run")
	in.Until("the backup is complete", func() bool {
		manifests, err := filepath.Glob(filepath.Join(in.Dir, "backups", "2*", "backup.json"))
		require.NoError(in.T, err)
		return len(manifests) == 1
	})
	in.Emit("OrderPlaced", "later-1")
	in.Until("the third event is imported", holds(in, logFile, `SELECT count(*) = 3 FROM outbox`))
	service.Stop()
}

// leaveRestored leaves a copy of the installation source, in which the backup is restored and has not started yet.
func leaveRestored(ctx context.Context, in, source released.Installation) {
	require.NoError(in.T, exec.CommandContext(ctx, "cp", "-a", source.Dir+"/.", in.Dir).Run())
	in.Env = []string{"CRM=http://127.0.0.1:1/crm"}
	in.Do("restore backups --yes --app replace")
}
