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
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	childReady = 30 * time.Second
	childStop  = 30 * time.Second
)

// Server runs `outlog serve` as a child process, which can be killed and started again. Each
// process listens on a new port.
type Server struct {
	dir     string
	flags   []string // passed at every start
	extra   []string // set by a fault, for some starts
	Name    string   // the child's argv[0]
	stderr  lastBytes
	log     io.Writer  // It gets a copy of stderr.
	crashed chan error // It receives an error if a process exits unexpectedly.

	mu      sync.Mutex
	runs    int           // the number of successful starts
	process *process      // nil while the server is down
	changed chan struct{} // It is closed and replaced whenever process changes.
}

// process is one run of serve.
type process struct {
	cmd      *exec.Cmd
	run      int    // 1 for the server's first process
	base     string // http://host:port
	expected atomic.Bool
	done     chan struct{} // It is closed when the process has exited.
	err      error         // It is valid once exited is closed.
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
	args := slices.Concat(baseArgs, s.flags, s.extra)
	p := &process{cmd: exec.Command(exe, args...), done: make(chan struct{})}
	p.cmd.Args[0] = s.Name
	p.cmd.Env = append(plainEnvironment(), env...)
	p.cmd.Stderr = io.MultiWriter(&s.stderr, s.log)

	stdout, err := p.cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := p.cmd.Start(); err != nil {
		return fmt.Errorf("start serve: %w", err)
	}

	ready := make(chan string, 1)
	go s.follow(p, stdout, ready)
	timeout := time.NewTimer(childReady)
	defer timeout.Stop()
	select {
	case address := <-ready:
		p.base = "http://" + address
		s.set(p)
		return nil
	case err = <-s.crashed:
		return err
	case <-timeout.C:
		err = fmt.Errorf("serve is not ready after %v", childReady)
	case <-ctx.Done():
		err = ctx.Err()
	}

	p.end(os.Kill)
	return errors.Join(err, s.trouble())
}

// monitor sends the address from the process's ready line to ready. It then waits for the
// process to exit, and reports an unexpected exit on s.crashed.
func (s *Server) follow(p *process, stdout io.Reader, ready chan<- string) {
	lines := bufio.NewReader(stdout)
	line, _ := lines.ReadBytes('\n')
	var d struct{ Event, HTTP string }
	if json.Unmarshal(line, &d) == nil && d.Event == "ready" {
		ready <- d.HTTP
	}

	_, _ = io.Copy(io.Discard, lines)
	p.err = p.cmd.Wait()
	close(p.done)
	if !p.expected.Load() {
		s.crashed <- errors.Join(fmt.Errorf("serve ended by itself: %v", p.cmd.ProcessState), s.trouble())
	}
}

// terminate sends the process a signal, and marks its exit as expected.
func (p *process) end(signal os.Signal) {
	p.expected.Store(true)
	_ = p.cmd.Process.Signal(signal) // This fails if the process has already exited.
}

// childEnvironment returns this process's environment without the settings for outlog and for
// tracing, which the user has made for their own service.
func plainEnvironment() []string {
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
	return p.base
}

// PID returns the id of the running process.
func (s *Server) PID() int {
	p, _ := s.current()
	return p.cmd.Process.Pid
}

// setProcess records the running process, or nil, and wakes the callers of awaitUp.
func (s *Server) set(p *process) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if p != nil {
		s.runs++
		p.run = s.runs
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

// up waits until the server is up.
func (s *Server) up(ctx context.Context) (*process, error) {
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
		p.end(os.Kill)
		<-p.done
		s.set(nil)
	}
}

// Stop asks the process to drain and exit. It returns an error unless the process stops cleanly.
func (s *Server) Stop(ctx context.Context) error {
	if runtime.GOOS == "windows" { // Windows has no SIGTERM.
		s.Kill()
		return nil
	}

	p, _ := s.current()
	p.end(syscall.SIGTERM)

	timeout := time.NewTimer(childStop)
	defer timeout.Stop()
	select {
	case <-p.done:
		s.set(nil)
		if p.err != nil {
			return errors.Join(fmt.Errorf("serve did not stop cleanly: %w", p.err), s.trouble())
		}
		return nil
	case <-timeout.C:
		return errors.Join(fmt.Errorf("serve has not stopped after %v", childStop), s.trouble())
	case <-ctx.Done():
		return ctx.Err()
	}
}

// stderrAsError returns the recent stderr output of the server's processes, or nil if there is
// none.
func (s *Server) trouble() error {
	if text := s.stderr.String(); text != "" {
		return fmt.Errorf("serve wrote:\n%s", text)
	}
	return nil
}

// tailBuffer is a writer that only keeps the last tailBufferSize bytes.
type lastBytes struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

const lastBytesKept = 16 << 10

func (l *lastBytes) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.buf.Write(p)
	if over := l.buf.Len() - lastBytesKept; over > 0 {
		l.buf.Next(over)
	}
	return len(p), nil
}

func (l *lastBytes) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.TrimSpace(l.buf.String())
}
