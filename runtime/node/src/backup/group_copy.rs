//! One group on its way into a backup: what an earlier backup has of it, and one pass after the other.

use std::path::PathBuf;
use std::sync::Arc;

use super::encryption::fingerprint;
use super::files::{self, blocking};
use super::folder::Unfinished;
use super::group_files::{self, Writer, chunks_path, part_path};
use super::transfer::{self, Cluster, Download, Meter, Opened, Pass, PassKind, Request};
use super::{BackupError, MaintenanceError, SavedGroup};

/// A state file with this many parts keeps the first half of them, and gets the rest as one.
const PARTS_MAX: usize = 64;

/// Shared by the groups of one backup.
#[derive(Clone)]
pub(super) struct Run<C> {
    pub cluster: C,
    pub folder: Arc<Unfinished>,
    pub meter: Meter,
    /// The number by which nodes know it; `None` below cluster version 13, where each group is one snapshot.
    pub number: Option<u64>,
}

pub(super) struct GroupCopy {
    writer: Writer,
    /// The folder of the rows that `writer` describes, until they are checked or replaced.
    earlier: Option<PathBuf>,
    /// The node that remembers what has changed since the last pass.
    source: Option<u64>,
    /// Nodes on which a pass has failed.
    avoided: Vec<u64>,
    /// Why the last one has.
    pub failure: Option<MaintenanceError>,
}

impl GroupCopy {
    /// Takes over the sound parts of an interrupted or earlier backup. Blocks.
    pub fn new(
        folder: &Unfinished,
        group: SavedGroup,
        has_parts: bool,
    ) -> Result<Self, BackupError> {
        let resumed = folder.resumed.get(&group.group).map(|it| (&folder.dir, it));
        let finished = folder.earlier.get(&group.group).map(|(dir, it)| (dir, it));
        let encrypted_to = folder.encryption.as_deref().map(fingerprint);
        let fits = |(_, it): &(_, &SavedGroup)| {
            it.name == group.name
                && it.encrypted_to == encrypted_to
                && (has_parts || it.files.is_empty())
        };
        let earlier = resumed.or(finished).filter(fits);
        let mut saved = SavedGroup { encrypted_to, ..group };
        if let Some((dir, earlier)) = earlier {
            let is_unchanged = resumed.is_none() || earlier.is_unchanged;
            saved = SavedGroup { title: saved.title, is_unchanged, ..earlier.clone() };
            for ends in saved.files.values_mut().filter(|ends| ends.len() >= PARTS_MAX) {
                ends.truncate(PARTS_MAX / 2);
            }
            for part in Vec::from_iter(saved.parts()) {
                let [from, to] = [dir, &folder.dir].map(|dir| part_path(dir, saved.group, &part));
                match group_files::check_part(dir, &saved, part, &None) {
                    Ok(()) => files::link(&from, &to)?,
                    Err(error) => {
                        tracing::warn!(%error, "a file of an earlier backup is copied again");
                        saved.files.remove(&part.file);
                    }
                }
            }
            if saved.files != earlier.files {
                saved.index = 0;
            }
        }
        Ok(Self {
            writer: Writer::new(folder.dir.clone(), saved, has_parts, folder.encryption.clone()),
            earlier: earlier.map(|(dir, _)| dir.clone()),
            source: None,
            avoided: Vec::new(),
            failure: None,
        })
    }

    pub fn saved(&self) -> &SavedGroup {
        &self.writer.saved
    }

    /// The index and the term of the entry that its files show, if they show one.
    pub fn entry(&self) -> Option<(u64, u64)> {
        let SavedGroup { index, term, .. } = *self.saved();
        (index > 0 && self.earlier.is_none() && self.failure.is_none()).then_some((index, term))
    }

    /// Whether a node remembers its changes.
    pub fn has_source(&self) -> bool {
        self.source.is_some()
    }

    /// Makes one pass. An error of the cluster becomes its [`Self::failure`].
    pub async fn pass(
        mut self,
        run: &Run<impl Cluster>,
        kind: PassKind,
    ) -> Result<Self, BackupError> {
        self.failure = None;
        loop {
            let opened = match self.open(run, kind).await {
                Ok(opened) => opened,
                Err(error) => return Ok(self.failed(error)),
            };
            self.source = Some(opened.node);
            let saved = &mut self.writer.saved;
            (saved.is_confirmed, saved.written_ms) = (opened.is_confirmed, opened.written_ms);
            if opened.is_deferred {
                saved.index = 0;
                return Ok(self);
            } else if opened.ticket != 0 {
                return self.download(run, opened).await;
            } else if self.earlier.is_none() {
                return Ok(self);
            }
            self = self.write(run, Self::link_rows).await?;
            if self.entry().is_some() {
                return Ok(self);
            }
        }
    }

    async fn open(
        &self,
        run: &Run<impl Cluster>,
        kind: PassKind,
    ) -> Result<Opened, MaintenanceError> {
        let (saved, group) = (self.saved(), self.saved().group);
        let unless = (saved.index > 0).then(|| saved.version());
        let Some(backup) = run.number else {
            return transfer::open(&run.cluster, group, unless).await;
        };
        let files = saved.file_ends().filter(|_| self.source.is_none() || kind == PassKind::Alone);
        let pass = Pass {
            kind,
            source: self.source,
            avoided: self.avoided.clone(),
            unless: unless.map(|it| (it.index, it.term, it.time_ms)),
            files: files.map(|(file, end)| (file, end.stored, end.crc)).collect(),
        };
        transfer::parsed(
            &run.cluster.ask(Request::Pass { backup, group }, transfer::json(&pass)).await?,
        )
    }

    /// Takes over the rows of an earlier backup, which the group still has.
    fn link_rows(&mut self, folder: &Unfinished) -> Result<(), BackupError> {
        let (Some(dir), saved) = (self.earlier.take(), &mut self.writer.saved) else {
            return Ok(());
        };
        if let Err(error) = group_files::check_rows(&dir, saved, &None) {
            tracing::warn!(%error, "a file of an earlier backup is copied again");
            saved.index = 0;
            return Ok(());
        }
        files::link(&chunks_path(&dir, saved.group), &chunks_path(&folder.dir, saved.group))?;
        folder.note(saved)
    }

    async fn download(
        mut self,
        run: &Run<impl Cluster>,
        opened: Opened,
    ) -> Result<Self, BackupError> {
        self.earlier = None;
        if !opened.is_increment {
            self = self.write(run, |it, _| it.writer.clear_rows()).await?;
        }
        let mut download = Download::new(opened);
        loop {
            self = match download.next(&run.cluster, &run.meter).await {
                Ok(Some(chunk)) => self.write(run, |it, _| it.writer.add(chunk)).await?,
                Ok(None) => break,
                Err(error) => {
                    self = self.failed(error);
                    break;
                }
            };
        }
        self.write(run, |it, folder| it.writer.sync().and_then(|()| folder.note(it.saved()))).await
    }

    /// The job keeps the folder's lock, also if this future is dropped.
    async fn write(
        mut self,
        run: &Run<impl Cluster>,
        job: impl FnOnce(&mut Self, &Unfinished) -> Result<(), BackupError> + Send + 'static,
    ) -> Result<Self, BackupError> {
        let folder = run.folder.clone();
        blocking(move || job(&mut self, &folder).map(|()| self)).await
    }

    fn failed(mut self, error: MaintenanceError) -> Self {
        self.avoided.extend(self.source.take());
        Self { failure: Some(error), ..self }
    }
}
