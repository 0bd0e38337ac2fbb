package standalone

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"

	"outlog/examples/orders"
	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	"outlog/internal/dev/bench"
	"outlog/internal/dev/chaos"
	runner "outlog/internal/run"
	"outlog/outbox"
)

func (c *benchCmd) measureAndPrint(ctx context.Context, dir string, stdout, stderr io.Writer) error {
	opts := bench.Options{Dir: dir, Size: bench.Full, Only: c.Only, Service: benchService(), StartRun: startRunProcess}
	if c.Quick {
		opts.Size = bench.Quick
	}
	if c.Check != "" {
		return c.checkFloors(ctx, opts, stdout, stderr)
	}

	report, err := measure(ctx, opts, stderr)
	if err != nil {
		return err
	}
	return c.printReport(stdout, report)
}

func (c *benchCmd) printReport(w io.Writer, r bench.Report) error {
	if c.JSON {
		return terminal.WriteJSON(w, r)
	}
	return printBench(w, r, c.floors)
}

func measure(ctx context.Context, opts bench.Options, bar io.Writer) (bench.Report, error) {
	b, err := bench.New(opts)
	if err != nil {
		return bench.Report{}, err
	}
	p := terminal.NewProgress(bar, b.Steps(), "measuring")
	defer p.Finish()
	return b.Run(ctx, p.Add)
}

// checkFloors makes a short run, and fails if a result is below its floor. Such a result is
// measured a second time, so that noise alone does not fail the check.
func (c *benchCmd) checkFloors(ctx context.Context, opts bench.Options, stdout, stderr io.Writer) error {
	opts.Size = bench.Smoke
	report, err := measure(ctx, opts, stderr)
	if err != nil {
		return err
	}
	if err := c.printReport(stdout, report); err != nil {
		return err
	}

	belowFloor, err := c.floors.Below(report)
	if err != nil {
		return err
	}
	if len(belowFloor) == 0 {
		return nil
	}

	// Repeat only the scenarios that were too slow.
	opts.Only = nil
	for _, f := range belowFloor {
		opts.Only = append(opts.Only, f.Scenario)
	}
	if report, err = measure(ctx, opts, stderr); err != nil {
		return err
	}
	if belowFloor, err = c.floors.Subset(belowFloor).Below(report); err != nil {
		return err
	}
	if len(belowFloor) == 0 {
		return nil
	}

	for _, f := range belowFloor {
		fmt.Fprintf(stderr, "%s is %.2f, below its floor of %.2f in both of two runs\n", f.Key(), f.Value, f.Target)
	}
	return cli.ErrReported
}

// printBench prints a table for each scenario. With floors, it adds a column for them.
func printBench(w io.Writer, r bench.Report, floors bench.Floors) error {
	m := r.Machine
	fmt.Fprintf(w, "%s, %d processors, %s, SQLite %s, nats-server %s, syncing a page takes %.2f ms\n",
		m.OS, m.Processors, m.Go, m.SQLite, m.NATS, m.SyncMS)

	t := terminal.NewTable(w)
	var lastScenario, floorHeading string
	if len(floors) > 0 {
		floorHeading = "FLOOR"
	}
	for _, f := range r.Figures {
		if f.Scenario != lastScenario {
			fmt.Fprintf(t, "\n%s\tMEDIAN\tLOWEST\tHIGHEST\t%s\n", f.Scenario, floorHeading)
			lastScenario = f.Scenario
		}

		floor := ""
		if v, ok := floors[f.Key()]; ok {
			floor = formatFigure(v, f.Unit)
		}
		fmt.Fprintf(t, "  %s\t%s\t%s\t%s\t%s\n",
			f.Name, formatFigure(f.Value, f.Unit), formatFigure(f.Low, f.Unit), formatFigure(f.High, f.Unit), floor)
	}
	return t.Flush()
}

// formatFigure formats a value with its unit, and with about three significant digits.
func formatFigure(v float64, unit string) string {
	if unit != "x" {
		unit = " " + unit
	}
	switch {
	case v >= 100:
		return fmt.Sprintf("%.0f%s", v, unit)
	case v >= 10:
		return fmt.Sprintf("%.1f%s", v, unit)
	}
	return fmt.Sprintf("%.2f%s", v, unit)
}

// benchService lets the benchmarks run `outlog serve` as a child process.
func benchService() bench.Service {
	return bench.Service{
		Migrations: orders.Migrations(),
		NewOrderEvent: func(id string, seq int) outbox.Event {
			o := chaos.Order(1, seq)
			return outbox.Event{
				AggregateType: orders.AggregateType,
				AggregateID:   id,
				Type:          orders.TypeOrderCreated,
				Data:          orders.OrderCreated{OrderID: id, CustomerID: o.CustomerID, Lines: o.Lines},
			}
		},
		Start: func(ctx context.Context, dir string) (bench.Process, error) {
			s := chaos.NewServer(dir)
			return s, s.Start(ctx)
		},
	}
}

// startRunProcess starts `outlog run` as a child process, and waits for its ready line.
func startRunProcess(ctx context.Context, dir string) (bench.Process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}

	cmd := exec.CommandContext(ctx, self, "run", "--file", filepath.Join(dir, runner.FileName), "--from", "beginning",
		"--log-level", "error")
	p := benchProcess{Cmd: cmd, stderr: new(bytes.Buffer)}
	cmd.Stderr = p.stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}

	if err := cmd.Start(); err != nil {
		return nil, err
	}
	if _, err := bufio.NewReader(out).ReadBytes('\n'); err != nil {
		return nil, errors.Join(errors.New("outlog run was not ready"), p.Stop(ctx))
	}
	return p, nil
}

type benchProcess struct {
	*exec.Cmd
	// stderr is shown only if the process fails, because some scenarios cause errors on purpose.
	stderr *bytes.Buffer
}

func (p benchProcess) PID() int { return p.Process.Pid }

func (p benchProcess) Stop(context.Context) error {
	if err := p.Process.Signal(os.Interrupt); err != nil {
		_ = p.Process.Kill() // Windows cannot send an interrupt.
	}
	if err := p.Wait(); err != nil {
		return fmt.Errorf("outlog run: %w\n%s", err, p.stderr)
	}
	return nil
}
