package clients

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"
)

// checkBolt checks a database whose bucket must have the given number of rows. It empties the bucket.
func checkBolt(path, bucket string, rows int) error {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoSync: true, NoGrowSync: true})
	if err != nil {
		return err
	}
	defer db.Close()
	var keys [][]byte
	err = db.View(func(tx *bbolt.Tx) error {
		if found := tx.Bucket([]byte(bucket)); found != nil {
			found.ForEach(func(key, _ []byte) error {
				keys = append(keys, bytes.Clone(key))
				return nil
			})
		}
		if len(keys) != rows {
			return fmt.Errorf("the bucket %q has %d rows", bucket, len(keys))
		}
		return errors.Join(checkConsistency(tx), checkBranches(tx))
	})
	// The last row goes first and alone. Its leaf then needs a sibling to merge with, and bbolt panics without one.
	slices.Reverse(keys)
	one, half := min(1, len(keys)), (len(keys)+1)/2
	for _, batch := range [][][]byte{keys[:one], keys[one:half], keys[half:]} {
		if failure := deleteRows(db, bucket, batch); failure != nil {
			return errors.Join(err, failure)
		}
	}
	return errors.Join(err, db.View(checkConsistency))
}

func checkConsistency(tx *bbolt.Tx) (err error) {
	for finding := range tx.Check() {
		err = errors.Join(err, fmt.Errorf("bbolt's checker: %w", finding))
	}
	return err
}

// checkBranches finds branch pages with fewer than two children, which bbolt's checker accepts.
func checkBranches(tx *bbolt.Tx) error {
	for id := 0; ; id++ {
		page, err := tx.Page(id)
		if page == nil {
			return err
		}
		if page.Type == "branch" && page.Count < 2 {
			return fmt.Errorf("branch page %d has %d child", id, page.Count)
		}
		if page.Type != "free" {
			id += page.OverflowCount
		}
	}
}

// deleteRows deletes in one transaction, as etcd's compaction does.
func deleteRows(db *bbolt.DB, bucket string, keys [][]byte) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("a deletion panics: %v", cause)
		}
	}()
	return db.Update(func(tx *bbolt.Tx) error {
		for _, key := range keys {
			if err := tx.Bucket([]byte(bucket)).Delete(key); err != nil {
				return err
			}
		}
		return nil
	})
}
