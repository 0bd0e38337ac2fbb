package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"net/http"
	"regexp"
	"time"

	"outlog/store"
)

const keyHeader = "Idempotency-Key"

// keyPattern matches a key, which may be in quotes.
var keyPattern = regexp.MustCompile(`^"([ !#-~]{1,255})"$|^([!#-~]{1,255})$`)

var errKeyReused = &InputError{
	Status: http.StatusUnprocessableEntity, Field: keyHeader, Reason: "was already used for another post",
}

// parseKey returns the idempotency key in the values of a header or of a form's field.
func parseKey(field string, values []string) (string, error) {
	if len(values) != 1 {
		return "", badRequest(field, "must be given once")
	}
	match := keyPattern.FindStringSubmatch(values[0])
	if match == nil {
		return "", badRequest(field, "must be 1 to 255 visible ASCII characters")
	}
	return match[1] + match[2], nil
}

// postOnce is like Post, but returns the first result again if key is known. The key is stored in the
// post's transaction, so a failed request does not use it up.
func (f *Feed) postOnce(ctx context.Context, key, author, body string) (entry Entry, err error) {
	hash := requestHash(author, body)

	err = f.Update(ctx, func(tx *store.Tx) error {
		var firstHash []byte
		var postID, createdMicros int64
		row := tx.QueryRowContext(ctx, `SELECT request, post_id, created_at FROM post_keys WHERE key = ?`, key)
		isKnown, err := store.Found(row, &firstHash, &postID, &createdMicros)
		if err != nil {
			return err
		}
		if isKnown && !bytes.Equal(firstHash, hash) {
			return errKeyReused
		}
		if isKnown {
			entry = Entry{PostID: postID, AuthorID: author, Body: body, CreatedAt: time.UnixMicro(createdMicros).UTC()}
			return nil
		}

		if entry, err = f.insertPost(ctx, tx, author, body); err != nil {
			return err
		}
		_, err = tx.ExecContext(ctx, `INSERT INTO post_keys (key, request, post_id, created_at) VALUES (?, ?, ?, ?)`,
			key, hash, entry.PostID, entry.CreatedAt.UnixMicro())
		return err
	})
	return entry, err
}

func requestHash(author, body string) []byte {
	hash := sha256.Sum256([]byte(author + "\n" + body)) // A name has no line break.
	return hash[:]
}
