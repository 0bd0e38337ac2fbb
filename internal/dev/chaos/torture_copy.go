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
	"outlog/internal/base/laststart"
	"outlog/internal/base/retry"
	"outlog/internal/cli/terminal"
	"outlog/node"
)

// startCopy runs a separate service with an external NATS server, copies its data directory, and
// starts the copy with the same server. The copy's relay must be blocked until `outlog identity
// new` gives the copy its own stream. The original must keep working.
func (f *faultInjector) startCopy(ctx context.Context, random *rand.Rand) (err error) {
	dir, err := os.MkdirTemp(f.dir, "copy-")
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

	original := f.newSideService(filepath.Join(dir, "original"), nats.ClientURL())
	defer original.Kill()
	if err := original.startAndPlaceOrders(ctx, random.Uint64()); err != nil {
		return err
	}
	if err := original.Stop(ctx); err != nil {
		return err
	}

	clone := f.newSideService(filepath.Join(dir, "copy"), nats.ClientURL())
	defer clone.Kill()
	clone.orders = slices.Clone(original.orders)
	if err := os.CopyFS(clone.dir, os.DirFS(original.dir)); err != nil {
		return err
	}
	// As on another machine, the copy does not find its original, and so is not paused.
	if err := os.RemoveAll(laststart.Path(node.DatabasePath(clone.dir))); err != nil {
		return err
	}

	// It must not matter which of the two starts first.
	both := []*sideService{original, clone}
	random.Shuffle(len(both), func(i, j int) { both[i], both[j] = both[j], both[i] })
	for _, s := range both {
		if err := s.startAndPlaceOrders(ctx, random.Uint64()); err != nil {
			return err
		}
	}
	if err := clone.awaitRefusal(ctx); err != nil {
		return err
	}
	if err := original.stopAndAudit(ctx); err != nil {
		return fmt.Errorf("the original, while its copy runs: %w", err)
	}

	if err := clone.Stop(ctx); err != nil {
		return err
	}
	newIdentity := exec.CommandContext(ctx, os.Args[0], "identity", "new", "--dir", clone.dir)
	if out, err := newIdentity.CombinedOutput(); err != nil {
		return fmt.Errorf("outlog identity new: %w: %s", err, out)
	}
	clone.nats.Subject = "copy"
	if err := clone.startAndPlaceOrders(ctx, random.Uint64()); err != nil {
		return err
	}
	if err := clone.stopAndAudit(ctx); err != nil {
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
type sideService struct {
	*Server
	nats   broker.NATS
	orders []order
}

func (f *faultInjector) newSideService(dir, url string) *sideService {
	s := &sideService{Server: NewServer(dir, keepInboxFlag), nats: broker.NATS{URL: url, Subject: "outlog"}}
	s.log = f.server.log
	return s
}

// startAndPlaceOrders starts the service and places some orders.
func (s *sideService) startAndPlaceOrders(ctx context.Context, seed uint64) error {
	s.extraFlags = []string{"--nats-url", s.nats.URL, "--nats-subject", s.nats.Subject}
	if err := s.Start(ctx); err != nil {
		return err
	}

	const orderCount, kills = 50, 0
	load := newDemoLoad(seed, orderCount, kills, s.Server)
	defer load.http.CloseIdleConnections()
	err := load.run(ctx, terminal.Progress{})
	s.orders = append(s.orders, load.orders...)
	return err
}

// awaitRefusal waits until the service reports that its stream belongs to another node.
func (s *sideService) awaitRefusal(ctx context.Context) error {
	waitCtx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()

	peer := serviceclient.Peer{Address: strings.TrimPrefix(s.Address(), "http://")}
	reported := ""
	for retry.Sleep(waitCtx, 20*time.Millisecond) {
		status, err := peer.Status(waitCtx)
		reported = strings.Join(status.NotReady, "; ")
		if err != nil {
			continue
		}
		if strings.Contains(reported, "outlog identity new") {
			return nil
		}
	}

	return errors.Join(ctx.Err(),
		fmt.Errorf("the copy did not refuse the original's stream within %v; it reports %q", recoveryTimeout, reported))
}

// stopAndAudit stops the service when it has caught up, and audits it.
func (s *sideService) stopAndAudit(ctx context.Context) error {
	if err := AwaitCaughtUp(ctx, s.dir, stallTimeout); err != nil {
		return err
	}
	if err := s.Stop(ctx); err != nil {
		return err
	}

	result, err := audit(ctx, node.Options{Dir: s.dir, NATS: s.nats}, s.orders, nil)
	if err != nil {
		return err
	}
	if !result.passed() {
		return fmt.Errorf("a promise is broken: %+v", result)
	}
	return nil
}
