// Package copier replicates a node's files with Litestream's library, in Litestream's format. It starts none of
// Litestream's loops: package replica decides when it works. README.md has the rules, and what each crash leaves behind.
//
//	copier.go       the order of a round, and when a new generation begins
//	owner.go        which machine has the replica; claim.go and state.go store that
//	file.go         when a file is compared or followed; harm.go says when it is released, and gaps.go records that
//	compare.go      the copy of the pages that the replica lacks; sums.go says which those are
//	follower.go     the copies of later commits
//	upload.go       uploads, and whether this disk has made the replica's last copy
//	maintenance.go  listings and deletion; compaction.go and snapshot.go write new objects
//	merge.go        LTX files that are made of others
//	remote.go       the restore; probe.go has the trial of `outlog check`
//	storage.go      the objects in a bucket or a folder; s3.go, adapter.go, stall.go and versions.go are for S3
package copier
