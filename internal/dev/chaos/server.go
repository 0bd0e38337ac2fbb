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
	childReady = 30 * time.Second // for serve to become ready
	childStop  = 30 * time.Second // for serve to drain
)

// Server is a serve process that is killed and started again. Each start
// has another port.
type Server struct {
	dir     string
	flags   []string // of every start, in addition to the usual ones
	extra   []string // flags that a fault or a scenario adds to those
	Name    string   // of the program, as the process is told
	stderr  lastBytes
	log     io.Writer  // gets stderr too
	crashed chan error // receives when a process ends without being told to

	mu      sync.Mutex
	runs    int           // started so far
	process *process      // nil while down
	changed chan struct{} // closed and replaced when process changes
}

// process is one run of serve.
type process struct {
	cmd      *exec.Cmd
	run      int           // which of the server's, from 1
	base     string        // http://host:port
	expected atomic.Bool   // it was told to end
	done     chan struct{} // closed when it has ended
	err      error         // how; read after done
}

// NewServer returns a server that is not started, on a data directory. flags are added to
// those of serve.
func NewServer(dir string, flags ...string) *Server {
	return &Server{dir: dir, flags: flags, Name: os.Args[0], log: io.Discard, crashed: make(chan error, 1), changed: make(chan struct{})}
}

// Start runs serve, with env added to its environment, and returns when it is
// ready.
func (s *Server) Start(ctx context.Context, env ...string) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	args := slices.Concat([]string{"serve", "--dir", s.dir, "--http", "127.0.0.1:0", "--log-level", "warn"}, s.flags, s.extra)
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

// follow reads what a process writes to stdout, and sees it end.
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

// end sends the process a signal that ends it.
func (p *process) end(signal os.Signal) {
	p.expected.Store(true)
	_ = p.cmd.Process.Signal(signal) // fails when it has ended
}

// plainEnvironment is this process's environment without the settings of outlog and of
// tracing: they are the user's, for the user's own service.
func plainEnvironment() []string {
	var env []string
	for _, e := range os.Environ() {
		if !strings.HasPrefix(e, "OUTLOG_") && !strings.HasPrefix(e, "OTEL_") {
			env = append(env, e)
		}
	}
	return env
}

// Address is http://host:port of the running process.
func (s *Server) Address() string {
	p, _ := s.current()
	return p.base
}

// PID is that of the running process.
func (s *Server) PID() int {
	p, _ := s.current()
	return p.cmd.Process.Pid
}

// set notes the running process, or with nil that there is none.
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

// Kill ends the process as SIGKILL does, if there is one, and waits for its end.
func (s *Server) Kill() {
	if p, _ := s.current(); p != nil {
		p.end(os.Kill)
		<-p.done
		s.set(nil)
	}
}

// Stop asks the process to drain and end, and returns an error if it did not stop gracefully.
func (s *Server) Stop(ctx context.Context) error {
	if runtime.GOOS == "windows" { // which has no SIGTERM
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
			return errors.Join(fmt.Errorf("serve did not stop in order: %w", p.err), s.trouble())
		}
		return nil
	case <-timeout.C:
		return errors.Join(fmt.Errorf("serve has not stopped after %v", childStop), s.trouble())
	case <-ctx.Done():
		return ctx.Err()
	}
}

// trouble returns the end of the stderr of all processes as an error, nil if it is empty.
func (s *Server) trouble() error {
	if text := s.stderr.String(); text != "" {
		return fmt.Errorf("serve wrote:\n%s", text)
	}
	return nil
}

// lastBytes keeps the end of what is written to it.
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
