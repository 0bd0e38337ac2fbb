package node_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/relay"
)

// TestContradictionsAreRefused: each with its field, and all of them at once,
// before anything is made.
func TestContradictionsAreRefused(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*node.Options)
		fields []string
	}{
		"defaults":                        {func(*node.Options) {}, nil},
		"two places":                      {func(o *node.Options) { o.DB = "app.db" }, []string{"Dir"}},
		"no place":                        {func(o *node.Options) { o.Dir = "" }, []string{"Dir"}},
		"synchronous off":                 {func(o *node.Options) { o.Synchronous = "OFF" }, []string{"Synchronous"}},
		"drain too long":                  {func(o *node.Options) { o.DrainTimeout = 10*time.Minute + 1 }, []string{"DrainTimeout"}},
		"log shorter than the stream":     {func(o *node.Options) { o.Retention, o.StreamMaxAge = time.Hour, time.Hour+1 }, []string{"Retention"}},
		"log as long as the stream":       {func(o *node.Options) { o.Retention, o.StreamMaxAge = time.Hour, time.Hour }, nil},
		"the stream's age not asked for":  {func(o *node.Options) { o.Retention = time.Hour }, nil},
		"stream above half the disk":      {func(o *node.Options) { o.MaxDisk, o.StreamMaxBytes = 64<<20, 32<<20+1 }, []string{"StreamMaxBytes"}},
		"stream of half the disk":         {func(o *node.Options) { o.MaxDisk, o.StreamMaxBytes = 64<<20, 32<<20 }, nil},
		"log above the disk":              {func(o *node.Options) { o.MaxDisk, o.RetentionBytes = 64<<20, 64<<20+1 }, []string{"RetentionBytes"}},
		"external and listen":             {func(o *node.Options) { o.NATS = broker.NATS{URL: "nats://h", Listen: "127.0.0.1:0"} }, []string{"NATS or stream"}},
		"replicas of the embedded server": {func(o *node.Options) { o.NATS.Replicas = 3 }, []string{"NATS or stream"}},
		"listen without a token":          {func(o *node.Options) { o.NATS.Listen = "127.0.0.1:0" }, []string{"NATS or stream"}},
		"no broker, and listen":           {func(o *node.Options) { o.NoBroker, o.NATS.Listen = true, "127.0.0.1:0" }, []string{"NoBroker"}},
		"no broker, and another's":        {func(o *node.Options) { o.NoBroker, o.NATS.URL = true, "nats://h" }, []string{"NoBroker"}},
		"backoff upside down":             {func(o *node.Options) { o.Relay = relay.Options{RetryMin: time.Hour, RetryMax: time.Minute} }, []string{"Relay"}},
		"all at once": {func(o *node.Options) {
			o.Synchronous, o.DrainTimeout, o.MaxDisk, o.NATS.Replicas = "OFF", -1, 1, 3
		}, []string{"Synchronous", "DrainTimeout", "MaxDisk", "NATS or stream"}},
	} {
		o := node.Options{Dir: t.TempDir()}
		c.change(&o)
		err := o.Check()
		if c.fields == nil {
			require.NoError(t, err, name)
			continue
		}
		var refused *node.OptionsError
		require.ErrorAs(t, err, &refused, name)
		require.ErrorIs(t, err, node.ErrInvalidOption, name)
		var fields []string
		for _, r := range refused.Refused {
			fields = append(fields, r.Field)
			require.NotEmpty(t, r.Reason, name)
			require.Contains(t, err.Error(), r.String(), name)
		}
		require.Equal(t, c.fields, fields, name)
		_, opened := node.Open(t.Context(), o)
		require.EqualError(t, opened, err.Error(), name)
		if o.Dir != "" {
			require.NoFileExists(t, node.DatabasePath(o.Dir), name)
		}
	}
}

// TestOptionsWithoutEffectAreNamed: the node names them and still runs.
func TestOptionsWithoutEffectAreNamed(t *testing.T) {
	var log testkit.Lines
	o := node.Options{Dir: t.TempDir(), Logger: log.Logger()}
	o.Relay = relay.Options{WindowRows: 10, DrainTimeout: time.Minute, MaxAge: time.Hour, Stream: "mine"}
	n, err := node.Open(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, n.Close())
	require.Equal(t, 3, log.With("has no effect"))
	require.Equal(t, 1, log.With("option=Relay.DrainTimeout"))
}

// TestOptionsErrorWrapsTheBrokersError: errors.Is finds the error of the part that refused, and no
// secret is in the text.
func TestOptionsErrorWrapsTheBrokersError(t *testing.T) {
	err := node.Options{Dir: "d", NATS: broker.NATS{Listen: "0.0.0.0:4222", Token: "hush-hush-hush-hush"}}.Check()
	require.ErrorIs(t, err, broker.ErrInsecure)
	require.NotContains(t, err.Error(), "hush")
}
