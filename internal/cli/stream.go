package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"outlog/broker"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/node"
	"outlog/store"
)

// tokenFlag is the flag of commands that ask a running node.
type tokenFlag struct {
	Token string `placeholder:"TOKEN" help:"Token of the service's HTTP server, if outlog.yaml does not provide it."`
}

// onStream runs an operation on the stream, which belongs to the directory's owner.
// It asks a running owner at its address; without one, this process becomes the
// owner briefly.
func onStream(ctx context.Context, dir dataDir, nats broker.NATS, token string, asOwner func(*node.Node) error, ask func(serviceclient.Peer) error) error {
	own := func() error { return withStream(ctx, dir, nats, asOwner) }
	return serviceclient.OwnOrAsk(dir.log().Database(), own, func(owner platform.Owner) error {
		if owner.Address == "" {
			return fmt.Errorf("the owner of %s (pid %d) serves no HTTP; stop it and run this command again. A Go program can answer such requests with ops.Serve; see docs/go/embedding.md", dir.Dir, owner.PID)
		}
		return ask(serviceclient.Peer{Address: owner.Address, Token: token})
	})
}

// withStream calls fn with a node that owns the directory for a moment. Its broker
// writes files. Under root they would belong to root, and the service could no
// longer open the stream.
func withStream(ctx context.Context, dir dataDir, nats broker.NATS, fn func(*node.Node) error) (err error) {
	if err := store.Look(ctx, store.Options{Path: dir.log().Database(), NoMigrate: true}); err != nil {
		return err // node.Open would make it
	}
	if err := refuseRoot(dir.log().Database()); err != nil {
		return err
	}
	if nats.URL == "" && dir.lacksStreamFiles() && dir.streamPlace(ctx) == streamOutside {
		return fmt.Errorf("the stream of %s is on an external NATS server; name it with --nats-url, as for the service", dir.Dir) // an embedded one would move the cursor
	}
	o := dir.log().Options()
	o.NATS = nats
	if nats.URL == "" && nats.Name == "" && !dir.lacksStreamFiles() {
		if o.NATS.Name, err = dir.lastStreamName(ctx); err != nil {
			return err
		}
	}
	return serviceclient.AsOwner(ctx, o, fn)
}

// lastStreamName returns the NATS.Name that selects the stream to which the log has last published.
func (d dataDir) lastStreamName(ctx context.Context) (string, error) {
	db, err := d.log().OpenReader(ctx)
	if err != nil {
		return "", err
	}
	defer db.Close()

	var stream string
	err = private.Reader(db).QueryRowContext(ctx, `SELECT stream FROM outlog_relay WHERE name = 'main'`).Scan(&stream)
	return strings.TrimPrefix(stream, "OUTLOG_"), err
}

// lacksStreamFiles reports whether the directory has no files of an embedded stream.
func (d dataDir) lacksStreamFiles() bool {
	_, err := os.Stat(d.log().Stream())
	return errors.Is(err, fs.ErrNotExist)
}

// streamPlace says where a log has been published.
type streamPlace int

const (
	streamEmbedded streamPlace = iota // in the directory
	streamOutside                     // on an external NATS server
	streamNowhere                     // no event was ever published
)

// streamPlace asks the log where its stream is. Only the relay to an external server keeps a mark.
// A log that cannot be read counts as embedded: the node that opens it next reports the error.
func (d dataDir) streamPlace(ctx context.Context) streamPlace {
	db, err := d.log().OpenReader(ctx)
	if err != nil {
		return streamEmbedded
	}
	defer db.Close()
	var marked, published bool
	err = private.Reader(db).QueryRowContext(ctx, `SELECT mark NOT IN ('', '*'), position > 0 FROM outlog_relay WHERE name = 'main'`).Scan(&marked, &published)
	switch {
	case err != nil:
		return streamEmbedded
	case marked:
		return streamOutside
	case published:
		return streamEmbedded
	}
	return streamNowhere
}
