package copier

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path"

	smithyhttp "github.com/aws/smithy-go/transport/http"

	"outlog/internal/base/platform"
	"outlog/internal/maintenance/replica"
)

// probePath is the folder of the object that Probe writes. No restore and no node reads it.
const probePath = "check"

// Probe implements replica.Remote.
func (r remote) Probe(ctx context.Context) error {
	if r.storage.address.Bucket == "" {
		return probeFolder(r.storage.address.Path)
	}

	client, err := r.storage.client(ctx, probePath)
	if err != nil {
		return markRefusal(err)
	}
	own := newClaim(1, false)
	if err := putClaim(ctx, client, own, contents{}); err != nil {
		return markRefusal(err)
	}

	_, readErr := getClaim(ctx, client, own)
	objects, listErr := listLevel(ctx, client, uploadLevel)
	deleteErr := deleteObjects(ctx, client, append(objects, own.object())) // The others are those of killed probes.
	if err := errors.Join(listErr, readErr); err != nil {
		return markRefusal(err)
	}
	return deleteErr
}

// probeFolder creates no folder, because it would belong to this user, who need not be the service's.
func probeFolder(folder string) error {
	if !platform.Exists(folder) {
		folder = path.Dir(folder)
	}
	file, err := os.CreateTemp(folder, probePath)
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New(folder + " is missing; mount its disk, or create it")
	}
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
