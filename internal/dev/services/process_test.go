package services

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// roleVariable makes the test binary run as a child, whose only argument has its settings.
const roleVariable = "OUTLOG_TEST_ROLE"

func TestMain(m *testing.M) {
	roles := map[string]func(settings string) error{"server": runServer, "service": runService, "shop": runRecordedShop}
	run, isChild := roles[os.Getenv(roleVariable)]
	if !isChild {
		m.Run()
		return
	}

	if err := run(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// process is a child that exits when its input ends, so that it cannot outlive the test.
type process struct {
	t              testing.TB
	role, settings string

	cmd    *exec.Cmd
	input  io.Writer
	output *json.Decoder
}

func startProcess(t testing.TB, role, settings string) *process {
	p := &process{t: t, role: role, settings: settings}
	p.start()
	t.Cleanup(p.kill)
	return p
}

func (p *process) start() {
	cmd := exec.Command(os.Args[0], p.settings)
	cmd.Env = append(os.Environ(), roleVariable+"="+p.role)
	cmd.Stderr = p.t.Output()
	input, err := cmd.StdinPipe()
	require.NoError(p.t, err)
	output, err := cmd.StdoutPipe()
	require.NoError(p.t, err)
	require.NoError(p.t, cmd.Start())

	p.cmd = cmd
	p.input = input
	p.output = json.NewDecoder(output)
}

// kill ends the process, unless it has ended already.
func (p *process) kill() {
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait()
}

func toJSON(t testing.TB, value any) string {
	text, err := json.Marshal(value)
	require.NoError(t, err)
	return string(text)
}
