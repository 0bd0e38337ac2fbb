package copier

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awss3 "github.com/aws/aws-sdk-go-v2/service/s3"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// maxVersionAge is how long a version must have been hidden to show that no lifecycle rule deletes it.
const maxVersionAge = 7 * 24 * time.Hour

// versioning is what the maintenance has found out about a bucket's versions.
type versioning struct {
	isOn           bool
	hasOldVersions bool
	isUnsupported  bool // The store has none, although it names a version for each upload, as Cloudflare R2 does.
}

// checkVersioning lists the versions of a bucket that seems to have them. One page is enough, because the keys sort by
// their numbers, and so begin with old ones.
func (s *storage) checkVersioning(ctx context.Context, storeNow time.Time) versioning {
	if !s.isVersioned.Load() {
		return versioning{}
	}
	b, err := s.bucket(ctx, claimsPath)
	if err != nil {
		return versioning{isOn: true}
	}

	prefix := strings.TrimSuffix(b.Path, claimsPath)
	page, err := b.sdk.ListObjectVersions(ctx, &awss3.ListObjectVersionsInput{Bucket: &b.Bucket, Prefix: &prefix})
	if failed, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && failed.HTTPStatusCode() == http.StatusNotImplemented {
		return versioning{isUnsupported: true}
	}
	if err != nil { // The key may not list versions.
		return versioning{isOn: true}
	}
	return versioning{isOn: true, hasOldVersions: hasVersionHiddenBefore(page, storeNow.Add(-maxVersionAge))}
}

// hasVersionHiddenBefore reports whether a listing has an object's version whose successor is older than a time. A
// version's own time is that of its upload. Its successor is the next version, or a delete marker.
func hasVersionHiddenBefore(page *awss3.ListObjectVersionsOutput, limit time.Time) bool {
	type entry struct {
		key      string
		at       time.Time
		isHidden bool // false for a marker
	}
	var entries []entry
	for _, marker := range page.DeleteMarkers {
		entries = append(entries, entry{key: aws.ToString(marker.Key), at: aws.ToTime(marker.LastModified)})
	}
	for _, version := range page.Versions {
		isHidden := version.IsLatest != nil && !*version.IsLatest
		entries = append(entries, entry{key: aws.ToString(version.Key), at: aws.ToTime(version.LastModified), isHidden: isHidden})
	}

	// The store lists the newest first, which decides between equal times.
	slices.SortStableFunc(entries, func(a, b entry) int { return cmp.Or(strings.Compare(a.key, b.key), b.at.Compare(a.at)) })
	for i := 1; i < len(entries); i++ {
		version, successor := entries[i], entries[i-1]
		if version.isHidden && path.Ext(version.key) == ".ltx" && successor.key == version.key && successor.at.Before(limit) {
			return true
		}
	}
	return false
}
