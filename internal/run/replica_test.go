//go:build unix

package run

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/node"
)

func TestReplicaSettings(t *testing.T) {
	const withReplica = "replica: file:///mnt/disk/shop\n"
	const held = withReplica + "hold_deliveries: true\n"
	const tenants = "database: tenants/*.db\ndir: log\n"

	t.Run("a replica holds deliveries", func(t *testing.T) {
		holdsBySettings := map[string]bool{
			"database: app.db\n" + withReplica:                            true,
			"database: app.db\n" + withReplica + "hold_deliveries: false": false,
			tenants + withReplica:                                         false,
		}
		for settings, holds := range holdsBySettings {
			c, err := Read(write(t, settings))
			require.NoError(t, err)
			require.Equal(t, node.Replica{URL: "file:///mnt/disk/shop", NoHold: !holds}, c.Replica, settings)
		}
	})

	refusals := []struct{ name, settings, wantError string }{
		{"holding without a replica", "database: app.db\nhold_deliveries: true", "set replica too"},
		{"holding with tenants", tenants + held, "cannot be held with tenants"},
		{"another store", "database: app.db\nreplica: sftp://host/hunter2", "must be like s3://bucket/shop"},
		{"credentials", "database: app.db\nreplica: s3://me:hunter2@bucket/shop", "remove the credentials"},
		{"two files with one name", "database: [eu/app.db, us/app.db]\ndir: log\n" + withReplica, "would both be named app.db"},
		{"the key litestream", "database: app.db\nlitestream: { socket: s }", "delete the .*-litestream folders"},
	}
	for _, c := range refusals {
		t.Run("refuses "+c.name, func(t *testing.T) {
			_, err := Read(write(t, c.settings))
			require.ErrorContains(t, err, c.wantError)
			require.NotContains(t, err.Error(), "hunter2")
		})
	}

	t.Run("--once refuses to hold", func(t *testing.T) {
		_, err := Open(t.Context(), newApp(t).config(held), Options{Once: true})
		require.ErrorContains(t, err, "--once cannot hold deliveries")
	})
}

func TestLostReplicaKeepsTheChildFromStarting(t *testing.T) {
	require.True(t, shouldSkipChild(t.Context(), fmt.Errorf("open: %w", node.ErrReplicaTaken)))
	require.False(t, shouldSkipChild(t.Context(), errors.New("the disk is full")))
}
