package node

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"

	"outlog/outbox"
)

// ErrBadBookmark means that [Node.Follow] cannot continue at a bookmark: it is invalid, the log was restored, or
// events after it were pruned or are damaged. Take a new one, and load your state again.
var ErrBadBookmark = errors.New("cannot continue at the bookmark")

// Bookmark returns the place where the log ends now, for [Node.Follow]. It is a short text that is safe in a URL,
// and as the id of a server-sent event. It reveals how many events the log has had, and is no credential:
// a client can make up an earlier one, so let the filter and your handler decide what it may see.
func (n *Node) Bookmark(ctx context.Context) (string, error) {
	head, err := n.log.Head(ctx)
	if err != nil {
		return "", err
	}

	eventID, createdAt, _, err := n.log.StampAt(ctx, head)
	if err != nil {
		return "", err
	}
	return formatBookmark(head, eventID, createdAt), nil
}

// bookmarkFormat has a position, and a hash of the event there.
const bookmarkFormat = "%d-%016x"

// formatBookmark includes the time, because a handler's event keeps its id when it is appended again after a restore.
func formatBookmark(position int64, eventID string, createdAt int64) string {
	hash := fnv.New64a()
	fmt.Fprint(hash, eventID, createdAt)
	return fmt.Sprintf(bookmarkFormat, position, hash.Sum64())
}

// positionOf returns the position of a bookmark, if it is of this log and all later events are stored.
func (n *Node) positionOf(ctx context.Context, bookmark string) (position int64, err error) {
	var hash uint64
	_, _ = fmt.Sscanf(bookmark, bookmarkFormat, &position, &hash) // Any error shows in the comparison.
	if position < 0 || bookmark != fmt.Sprintf(bookmarkFormat, position, hash) {
		return 0, fmt.Errorf("%w: it is invalid", ErrBadBookmark)
	}

	eventID, createdAt, prunedThrough, err := n.log.StampAt(ctx, position)
	if err != nil {
		return 0, err
	}
	if position < prunedThrough {
		return 0, fmt.Errorf("%w: %d; the log begins after position %d", outbox.ErrPruned, position, prunedThrough)
	}

	isLastPruned := position > 0 && position == prunedThrough && eventID == ""
	if !isLastPruned && bookmark != formatBookmark(position, eventID, createdAt) {
		return 0, fmt.Errorf("%w: the log was restored, or is another one", ErrBadBookmark)
	}
	return position, nil
}
