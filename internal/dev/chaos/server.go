package chaos

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	startTimeout = 30 * time.Second
	stopTimeout  = 30 * time.Second
)

// Server runs `outlog serve` as a child process, which can be killed and started again. Each
// process listens on a new port.
type Server struct {
	dir        string
	flags      []string // passed at every start
	extraFlags []string // set by a fault, for some starts
	Name       string   // the child's argv[0]
	stderr     tailBuffer
	log        io.Writer  // It gets a copy of stderr.
	crashed    chan error // It receives an error if a process exits unexpectedly.

	mu         sync.Mutex
	generation int           // the number of successful starts
	process    *process      // nil while the server is down
	changed    chan struct{} // closed and replaced whenever process changes
}

// process is one run of serve.
type process struct {
	cmd          *exec.Cmd
	generation   int    // 1 for the server's first process
	baseURL      string // http://host:port
	exitExpected atomic.Bool
	exited       chan struct{} // closed when the process has exited
	exitErr      error         // valid once exited is closed
}

// NewServer returns a server for a data directory, without starting it. flags are passed to
// `outlog serve`.
func NewServer(dir string, flags ...string) *Server {
	return &Server{
		dir:     dir,
		flags:   flags,
		Name:    os.Args[0],
		log:     io.Discard,
		crashed: make(chan error, 1),
		changed: make(chan struct{}),
	}
}

// Start runs serve, with env added to its environment, and returns when it is
// ready.
func (s *Server) Start(ctx context.Context, env ...string) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}

	baseArgs := []string{"serve", "--dir", s.dir, "--http", "127.0.0.1:0", "--log-level", "warn"}
	args := slices.Concat(baseArgs, s.flags, s.extraFlags)
	p := &process{cmd: exec.Command(exe, args...), exited: make(chan struct{})}
	p.cmd.Args[0] = s.Name
	p.cmd.Env = append(childEnvironment(), env...)
	p.cmd.Stderr = io.MultiWriter(&s.stderr, s.log)

	stdout, err := p.cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := p.cmd.Start(); err != nil {
		return fmt.Errorf("start serve: %w", err)
	}

	ready := make(chan string, 1)
	go s.monitor(p, stdout, ready)
	timeout := time.NewTimer(startTimeout)
	defer timeout.Stop()
	select {
	case address := <-ready:
		p.baseURL = "http://" + address
		s.setProcess(p)
		return nil
	case err = <-s.crashed:
		return err
	case <-timeout.C:
		err = fmt.Errorf("serve is not ready after %v", startTimeout)
	case <-ctx.Done():
		err = ctx.Err()
	}

	p.terminate(os.Kill)
	return errors.Join(err, s.stderrAsError())
}

// monitor sends the address from the process's ready line to ready. It then waits for the
// process to exit, and reports an unexpected exit on s.crashed.
func (s *Server) monitor(p *process, stdout io.Reader, ready chan<- string) {
	lines := bufio.NewReader(stdout)
	line, _ := lines.ReadBytes('\n')
	var readyLine struct{ Event, HTTP string }
	if json.Unmarshal(line, &readyLine) == nil && readyLine.Event == "ready" {
		ready <- readyLine.HTTP
	}

	_, _ = io.Copy(io.Discard, lines)
	p.exitErr = p.cmd.Wait()
	close(p.exited)
	if !p.exitExpected.Load() {
		s.crashed <- errors.Join(fmt.Errorf("serve ended by itself: %v", p.cmd.ProcessState), s.stderrAsError())
	}
}

// terminate sends the process a signal, and marks its exit as expected.
func (p *process) terminate(signal os.Signal) {
	p.exitExpected.Store(true)
	_ = p.cmd.Process.Signal(signal) // This fails if the process has already exited.
}

// childEnvironment returns this process's environment without the settings for outlog and for
// tracing, which the user has made for their own service.
func childEnvironment() []string {
	var env []string
	for _, e := range os.Environ() {
		if !strings.HasPrefix(e, "OUTLOG_") && !strings.HasPrefix(e, "OTEL_") {
			env = append(env, e)
		}
	}
	return env
}

// Address returns the running process's URL, as http://host:port.
func (s *Server) Address() string {
	p, _ := s.current()
	return p.baseURL
}

// PID returns the id of the running process.
func (s *Server) PID() int {
	p, _ := s.current()
	return p.cmd.Process.Pid
}

// setProcess records the running process, or nil, and wakes the callers of awaitUp.
func (s *Server) setProcess(p *process) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if p != nil {
		s.generation++
		p.generation = s.generation
	}
	s.process = p
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *Server) current() (p *process, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.process, s.changed
}

// awaitUp waits until the server is up.
func (s *Server) awaitUp(ctx context.Context) (*process, error) {
	for {
		p, changed := s.current()
		if p != nil {
			return p, nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Kill sends SIGKILL to the running process, if there is one, and waits for it to exit.
func (s *Server) Kill() {
	if p, _ := s.current(); p != nil {
		p.terminate(os.Kill)
		<-p.exited
		s.setProcess(nil)
	}
}

// Stop asks the process to drain and exit. It returns an error unless the process stops cleanly.
func (s *Server) Stop(ctx context.Context) error {
	if runtime.GOOS == "windows" { // Windows has no SIGTERM.
		s.Kill()
		return nil
	}

	p, _ := s.current()
	p.terminate(syscall.SIGTERM)

	timeout := time.NewTimer(stopTimeout)
	defer timeout.Stop()
	select {
	case <-p.exited:
		s.setProcess(nil)
		if p.exitErr != nil {
			return errors.Join(fmt.Errorf("serve did not stop cleanly: %w", p.exitErr), s.stderrAsError())
		}
		return nil
	case <-timeout.C:
		return errors.Join(fmt.Errorf("serve has not stopped after %v", stopTimeout), s.stderrAsError())
	case <-ctx.Done():
		return ctx.Err()
	}
}

// stderrAsError returns the recent stderr output of the server's processes, or nil if there is
// none.
func (s *Server) stderrAsError() error {
	if text := s.stderr.String(); text != "" {
		return fmt.Errorf("serve wrote:\n%s", text)
	}
	return nil
}

// tailBuffer is a writer that only keeps the last tailBufferSize bytes. Of Go's report of a crash it keeps the
// first ones, which have the cause.
type tailBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

const tailBufferSize = 16 << 10

var crashReport = regexp.MustCompile(`(?m)^(panic|fatal error): `)

func (b *tailBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.buf.Write(p)
	if excess := b.buf.Len() - tailBufferSize; excess > 0 {
		if crash := crashReport.FindIndex(b.buf.Bytes()); crash != nil {
			excess = min(excess, crash[0])
		}
		b.buf.Next(excess)
		b.buf.Truncate(tailBufferSize)
	}
	return len(p), nil
}

func (b *tailBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.TrimSpace(b.buf.String())
}
