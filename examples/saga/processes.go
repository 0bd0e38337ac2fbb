package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// ordersPerKill is how many orders are placed before the next service is killed.
const ordersPerKill = 10

// runProcesses runs each service as a process, kills them in turn under load, and balances their books.
func (d demo) runProcesses(ctx context.Context, network network, out io.Writer) (err error) {
	dir, err := os.MkdirTemp("", "outlog-saga")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	fmt.Fprintf(out, "saga: %d orders, %d processes, --seed %d\n\n", d.orders, len(allServices), d.seed)

	processes := map[string]*process{}
	for _, service := range allServices {
		p := &process{settings: childSettings{
			Service: service, Dir: filepath.Join(dir, service), Network: network, Seed: d.seed, Orders: d.orders,
		}}
		defer p.kill()
		if err := p.start(ctx); err != nil {
			return err
		}
		processes[service] = p
	}
	if network.URL != "" {
		defer fmt.Fprintf(out, "The streams OUTLOG_%s* stay on the server; delete them with `nats stream rm`.\n", network.Prefix)
	}

	kills, err := d.placeAndKill(ctx, processes)
	if err != nil {
		return err
	}
	shipped, err := awaitBalance(processes)
	if err != nil {
		return err
	}

	fmt.Fprintf(out, "%4d kills under load\n%4d shipped, each reserved and paid once\n%4d cancelled, each undone whole\n\n",
		kills, shipped, d.orders-shipped)
	fmt.Fprintln(out, "Every saga has ended, and the books of all services agree.")
	return nil
}

// placeAndKill places the orders, and kills and restarts services while sagas are in progress.
func (d demo) placeAndKill(ctx context.Context, processes map[string]*process) (kills int, err error) {
	rng := rand.New(rand.NewPCG(d.seed, 0))
	for i := range d.orders {
		time.Sleep(20 * time.Millisecond) // Restarted services get time to reconnect before the next kill.
		if _, err := processes["orders"].call(request{OrderID: fmt.Sprintf("order-%03d", i), Order: randomOrder(rng)}); err != nil {
			return 0, err
		}

		if (i+1)%ordersPerKill == 0 {
			p := processes[allServices[kills%len(allServices)]]
			p.kill()
			kills++
			if err := p.start(ctx); err != nil {
				return 0, err
			}
		}
	}
	return kills, nil
}

// awaitBalance waits until the services' books agree, and returns the number of shipped orders.
// It gives up if no saga ends for a minute.
func awaitBalance(processes map[string]*process) (shipped int, err error) {
	var lastImbalance string
	var changedAt time.Time
	for {
		byService := map[string]books{}
		var health []string
		for _, service := range allServices {
			if byService[service], err = processes[service].call(request{}); err != nil {
				return 0, err
			}
			health = append(health, byService[service].Health...)
		}

		imbalance := balance(byService)
		if imbalance == nil {
			return len(byService["orders"].Orders), nil
		}
		if imbalance.Error() != lastImbalance {
			lastImbalance, changedAt = imbalance.Error(), time.Now()
		}
		if time.Since(changedAt) > time.Minute {
			return 0, fmt.Errorf("%w\n%s", imbalance, strings.Join(health, "\n"))
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// process is a child that runs one service.
type process struct {
	settings  childSettings
	cmd       *exec.Cmd
	requests  *json.Encoder
	responses *json.Decoder
}

// start runs this program again as the service, and waits until it responds.
func (p *process) start(ctx context.Context) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	settings, err := json.Marshal(p.settings)
	if err != nil {
		return err
	}

	cmd := exec.CommandContext(ctx, program)
	cmd.Env = append(os.Environ(), childVariable+"="+string(settings))
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}

	p.cmd = cmd
	p.requests = json.NewEncoder(stdin)
	p.responses = json.NewDecoder(stdout)
	_, err = p.call(request{})
	return err
}

// kill ends the process without a chance to clean up. It may have ended already.
func (p *process) kill() {
	if p.cmd != nil {
		_ = p.cmd.Process.Kill()
		_ = p.cmd.Wait()
	}
}

func (p *process) call(req request) (response books, err error) {
	if err := errors.Join(p.requests.Encode(req), p.responses.Decode(&response)); err != nil {
		return books{}, fmt.Errorf("service %s has stopped: %w", p.settings.Service, err)
	}
	return response, nil
}
