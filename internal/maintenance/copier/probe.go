package copier

import (
	"context"
	"errors"
	"net/http"
	"os"
	"slices"

	smithyhttp "github.com/aws/smithy-go/transport/http"

	"outlog/internal/maintenance/replica"
)

// probePath is the folder of the object that Probe writes. No restore and no node reads it.
const probePath = "check"

// Probe implements replica.Remote.
func (r remote) Probe(ctx context.Context) error {
	if r.storage.address.Bucket == "" {
		return probeFolder(r.storage.address)
	}

	client, err := r.storage.client(ctx, probePath)
	if err != nil {
		return markRefusal(err)
	}
	own := newClaim(1, false)
	if err := putClaim(ctx, client, own, contents{}); err != nil {
		return markRefusal(err)
	}

	objects, listErr := listLevel(ctx, client, uploadLevel)
	_, readErr := getClaim(ctx, client, own)
	deleteErr := deleteObjects(ctx, client, append(objects, own.object())) // The others are those of killed probes.
	if err := errors.Join(listErr, readErr); err != nil {
		return markRefusal(err)
	}
	if !slices.ContainsFunc(objects, func(o object) bool { return o.MaxTXID == own.object().MaxTXID }) {
		return replica.ErrLateListing
	}
	return deleteErr
}

// probeFolder creates no folder, because it would belong to this user, who need not be the service's.
func probeFolder(address replica.Address) error {
	if err := checkFolder(address); err != nil {
		return err
	}
	file, err := os.CreateTemp(address.Path, probePath)
	if err != nil {
		return replica.BlockedError{Err: err}
	}
	_, err = file.WriteString(probePath) // A full disk still takes an empty file.
	return errors.Join(err, file.Close(), os.Remove(file.Name()))
}

// markRefusal returns a replica.BlockedError if the store has answered that it will not do something.
func markRefusal(err error) error {
	failed, ok := errors.AsType[*smithyhttp.ResponseError](err)
	if !ok {
		return err
	}

	status := failed.HTTPStatusCode()
	isPassing := status == http.StatusRequestTimeout || status == http.StatusTooManyRequests
	if status < http.StatusMultipleChoices || status >= http.StatusInternalServerError || isPassing {
		return err
	}
	return replica.BlockedError{Err: err}
}
