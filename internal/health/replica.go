package health

import (
	"context"
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/health/rules"
	"outlog/store"
)

const folderAdvice = "check that the replica's disk is mounted, is writable, and has free space"

// ReplicaReasons reports a replica that is behind. It reports nothing if lag is nil or has just begun, because
// most failures end at once.
func ReplicaReasons(lag *platform.ReplicaLag, now time.Time) []Reason {
	if lag == nil || now.Sub(lag.Since) < rules.ConfirmTime {
		return nil
	}

	kind, advice := ReplicaBehind, "check the link to the replica, its keys, and the free space"
	if lag.IsFolder {
		advice = folderAdvice
	}
	if lag.Fault == platform.ReplicaBlocked {
		kind, advice = NotReplicated, "do what the cause says"
	}
	detail := fmt.Sprintf("%s has not been confirmed for %s: %s",
		human.Printable(lag.File), human.Duration(now.Sub(lag.Since)), human.Printable(lag.Cause))

	if lag.HoldsDeliveries {
		kind = DeliveriesHeld
		detail = "events wait for the replica, because " + detail
		advice += "; deliveries use no attempts, and then continue by themselves"
	}
	return []Reason{kind.ReasonSince(ReplicaStage, lag.Since, detail, advice)}
}

// ReplicaMaintenanceReason reports that a replica has all commits, but cannot be compacted, renewed or cleaned up.
func ReplicaMaintenanceReason(since time.Time, cause string, isFolder bool) Reason {
	advice := "check that the bucket's key may list, read, write and delete, and the free space"
	if isFolder {
		advice = folderAdvice
	}
	return ReplicaUnmaintained.ReasonSince(ReplicaStage, since,
		"the replica grows, because its maintenance fails: "+human.Printable(cause), advice)
}

// VersionsReason reports a bucket that only hides what is deleted. isOverdue says that erased events are among that.
func VersionsReason(isOverdue bool) Reason {
	const advice = "add a lifecycle rule that deletes noncurrent versions after a few days (NoncurrentVersionExpiration, with ExpiredObjectDeleteMarker)"
	if isOverdue {
		return VersionsKept.Reason(ReplicaStage,
			"the bucket keeps deleted versions that are over a week old, and so the events that retention has erased", advice)
	}
	return BucketVersioned.Reason(ReplicaStage,
		"the bucket has versions, so it keeps what outlog deletes, including erased data", "unless you have done so, "+advice)
}

// CheckpointsReason reports a file whose checkpoints come faster than the replica can compare it.
func CheckpointsReason(path string) Reason {
	return CheckpointsWait.Reason(ReplicaStage,
		"frequent checkpoints of "+human.Printable(path)+" wait for the replica, and keep all writers out meanwhile",
		"let the application run wal_checkpoint(PASSIVE) instead of FULL, RESTART or TRUNCATE")
}

// SecondReplicatorReason reports a Litestream process next to the built-in replica.
func SecondReplicatorReason(detail string) Reason {
	return ReplicatedTwice.Reason(ReplicaStage, human.Printable(detail), "until then, the file's -wal grows without limit")
}

// AwaitReplica excuses a consumer whose deliveries wait for the replica, which has the incident. The consumer's
// stage counts as unchecked, so that it keeps any incident of its own. Call it after ReadPending.
func (c *ConsumerFacts) AwaitReplica() {
	c.awaitsReplica = true
	c.MaxDelay = 0
	c.Pending.SilentSince = time.Time{}
}

// CountWaitingRows adds the application's rows that wait for the replica to the backlogs of their targets. lag may be nil.
func CountWaitingRows(ctx context.Context, q store.Querier, targets []Consumer, lag *platform.ReplicaLag) error {
	if lag == nil || len(lag.Rows) == 0 {
		return nil
	}

	for i := range targets {
		target := &targets[i]
		stored, _, err := consumerstate.Read(ctx, q, target.Name)
		if err != nil {
			return err
		}
		for _, rows := range lag.Rows {
			if consumerstate.AnyRouteMatches(stored.Types, rows.Type, rows.AggregateType) {
				target.Due += rows.Count
				target.Waiting += rows.Count
			}
		}
	}
	return nil
}
