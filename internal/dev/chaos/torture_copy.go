package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"outlog/broker"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/retry"
	"outlog/internal/cli/terminal"
	"outlog/node"
)

// startCopy runs a separate service with an external NATS server, copies its data directory, and
// starts the copy with the same server. The copy's relay must be blocked until `outlog identity
// new` gives the copy its own stream. The original must keep working.
func (t *faultInjector) startCopy(ctx context.Context, random *rand.Rand) (err error) {
	dir, err := os.MkdirTemp(t.dir, "copy-")
	if err != nil {
		return err
	}
	defer func() {
		if err == nil {
			err = os.RemoveAll(dir)
		}
	}()

	nats, err := startNATS(filepath.Join(dir, "nats"))
	if err != nil {
		return err
	}
	defer func() {
		nats.Shutdown()
		nats.WaitForShutdown()
	}()

	original := t.beside(filepath.Join(dir, "original"), nats.ClientURL())
	defer original.Kill()
	if err := original.serve(ctx, random.Uint64()); err != nil {
		return err
	}
	if err := original.Stop(ctx); err != nil {
		return err
	}

	second := t.beside(filepath.Join(dir, "copy"), nats.ClientURL())
	defer second.Kill()
	second.orders = slices.Clone(original.orders)
	if err := os.CopyFS(second.dir, os.DirFS(original.dir)); err != nil {
		return err
	}

	// It must not matter which of the two starts first.
	both := []*service{original, second}
	random.Shuffle(len(both), func(i, j int) { both[i], both[j] = both[j], both[i] })
	for _, s := range both {
		if err := s.serve(ctx, random.Uint64()); err != nil {
			return err
		}
	}
	if err := second.awaitRefusal(ctx); err != nil {
		return err
	}
	if err := original.stopAndAudit(ctx); err != nil {
		return fmt.Errorf("the original, while its copy runs: %w", err)
	}

	if err := second.Stop(ctx); err != nil {
		return err
	}
	newIdentity := exec.CommandContext(ctx, os.Args[0], "identity", "new", "--dir", second.dir)
	if out, err := newIdentity.CombinedOutput(); err != nil {
		return fmt.Errorf("outlog identity new: %w: %s", err, out)
	}
	second.nats.Subject = "copy"
	if err := second.serve(ctx, random.Uint64()); err != nil {
		return err
	}
	if err := second.stopAndAudit(ctx); err != nil {
		return fmt.Errorf("the copy with a stream of its own: %w", err)
	}
	return nil
}

// startNATS starts a standalone NATS server on the loopback interface.
func startNATS(dir string) (*server.Server, error) {
	s, err := server.NewServer(&server.Options{
		Host:      "127.0.0.1",
		Port:      server.RANDOM_PORT,
		NoSigs:    true,
		NoLog:     true,
		JetStream: true,
		StoreDir:  dir,
	})
	if err != nil {
		return nil, err
	}

	s.Start()
	if !s.ReadyForConnections(10 * time.Second) {
		s.Shutdown()
		return nil, errors.New("the NATS server does not start")
	}
	return s, nil
}

// sideService is a service that runs in addition to the main one, with the orders it has accepted.
type service struct {
	*Server
	nats   broker.NATS
	orders []order
}

func (t *faultInjector) beside(dir, url string) *service {
	s := &service{Server: NewServer(dir, keepInbox), nats: broker.NATS{URL: url, Subject: "outlog"}}
	s.log = t.server.log
	return s
}

// serve starts the service and places some orders.
func (s *service) serve(ctx context.Context, seed uint64) error {
	s.extra = []string{"--nats-url", s.nats.URL, "--nats-subject", s.nats.Subject}
	if err := s.Start(ctx); err != nil {
		return err
	}

	load := newDemoLoad(seed, 50, 0, s.Server)
	defer load.http.CloseIdleConnections()
	err := load.run(ctx, terminal.Progress{})
	s.orders = append(s.orders, load.list...)
	return err
}

// awaitRefusal waits until the service reports that its stream belongs to another node.
func (s *service) awaitRefusal(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, backWithin)
	defer cancel()

	peer := serviceclient.Peer{Address: strings.TrimPrefix(s.Address(), "http://")}
	said := ""
	for retry.Sleep(limited, 20*time.Millisecond) {
		status, err := peer.Status(limited)
		said = strings.Join(status.HeldUp, "; ")
		if err != nil {
			continue
		}
		if strings.Contains(said, "outlog identity new") {
			return nil
		}
	}

	return errors.Join(ctx.Err(),
		fmt.Errorf("the copy did not refuse the original's stream within %v; it reports %q", backWithin, said))
}

// stopAndAudit stops the service when it has caught up, and audits it.
func (s *service) stopAndAudit(ctx context.Context) error {
	if err := AwaitQuiet(ctx, s.dir, catchUp); err != nil {
		return err
	}
	if err := s.Stop(ctx); err != nil {
		return err
	}

	v, err := audit(ctx, node.Options{Dir: s.dir, NATS: s.nats}, s.orders, nil)
	if err != nil {
		return err
	}
	if !v.kept() {
		return fmt.Errorf("a promise is broken: %+v", v)
	}
	return nil
}
