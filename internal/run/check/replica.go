package check

import (
	"context"
	"errors"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/maintenance/replica"
	"outlog/internal/run/settings"
)

// probeTime limits the wait for a bucket that does not respond.
const probeTime = 10 * time.Second

// Replica tries the replica with an object of its own. It returns an error if the store refuses that. Any other
// failure is a warning, because settings are also checked on machines without the keys or the link.
func Replica(ctx context.Context, config *settings.Config) (warnings []string, err error) {
	if config.Replica.URL == "" || replica.Linked.Connect == nil {
		return nil, nil
	}
	address, err := replica.ParseAddress(config.Replica.URL)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	remote := replica.Linked.Connect(address)
	defer remote.Close()

	err = remote.Probe(ctx)
	if err == nil {
		return nil, nil
	}
	if errors.Is(err, replica.ErrLateListing) {
		return nil, config.Errorf("replica", "%v", err)
	}
	cause := retry.FirstLine(replica.HideCredentials(err.Error()))
	if _, isRefused := errors.AsType[replica.BlockedError](err); isRefused {
		return nil, config.Errorf("replica", "a trial object was refused, so check the address, and the rights to list, read and write: %s", cause)
	}
	return []string{"the replica has not passed a trial: " + cause}, nil
}
