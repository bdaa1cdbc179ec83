//! Finds auth changes that a restore would lose, because only bases contain users and roles.

use crate::archive::Archive;
use crate::catalog::Generation;
use crate::cluster::is_auth_enabled;
use crate::error::Result;
use crate::format::AuthMark;
use crate::locate::RecoveryPoint;
use crate::replay::Replay;
use detcd_state::auth::StoredAuth;

/// Whether authentication is enabled in a snapshot.
pub(crate) fn is_enabled(stored: &StoredAuth) -> bool {
    stored.auth.iter().any(|item| item.key == "authEnabled" && item.value[..] == [1])
}

/// Whether users or roles are known to have changed between the base and the restore point.
pub(crate) async fn has_stale_users(replay: &Replay<'_>) -> Result<bool> {
    let mark = mark_after_base(replay).await?;
    Ok(mark.is_some_and(|mark| mark.version != replay.base.auth_version))
}

/// Whether authentication was enabled at the restore point, at the end of its generation, or at the
/// end of the archive.
pub(crate) async fn was_enabled(replay: &Replay<'_>) -> Result<bool> {
    let Replay { archive, target, .. } = replay;
    if mark_after_base(replay).await?.is_some_and(|mark| is_auth_enabled(mark.version)) {
        return Ok(true);
    }

    let catalog = archive.catalog().await?;
    for generation in catalog.generations.last().into_iter().chain([&target.generation]) {
        if last_version(archive, generation).await?.is_some_and(is_auth_enabled) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The last mark up to the restore point, unless the base is more recent.
async fn mark_after_base(replay: &Replay<'_>) -> Result<Option<AuthMark>> {
    let Replay { archive, target, base, .. } = replay;
    let time_ms = match target.point {
        RecoveryPoint::Time(time) => time.0,
        RecoveryPoint::Latest | RecoveryPoint::Revision(_) => i64::MAX,
    };

    let mark = last_mark(archive, &target.generation, target.revision, time_ms).await?;
    Ok(mark.filter(|mark| mark.time_ms >= base.id.time.0))
}

/// The last auth version that the generation records, in a mark or in a base.
async fn last_version(archive: &Archive, generation: &Generation) -> Result<Option<i64>> {
    let mark = last_mark(archive, generation, i64::MAX, i64::MAX).await?;
    let marked = mark.map(|mark| (mark.time_ms, mark.version));
    let based = generation.bases.last().map(|base| (base.id.time.0, base.auth_version));
    Ok(marked.max(based).map(|(_, version)| version))
}

/// The last mark up to both `revision` and `time_ms`.
async fn last_mark(
    archive: &Archive,
    generation: &Generation,
    revision: i64,
    time_ms: i64,
) -> Result<Option<AuthMark>> {
    let names = generation.segments.iter().rev();
    for name in names.filter(|name| name.from.revision <= revision && name.earliest.0 <= time_ms) {
        match archive.read_covering(*name).await {
            // Each segment starts with the last mark of the previous one.
            Ok((_, segment)) => {
                let mut marks = segment.auth_marks.into_iter();
                return Ok(marks.rfind(|mark| mark.revision <= revision && mark.time_ms <= time_ms));
            }
            // The keys may not depend on this segment, so its loss must not fail the restore.
            Err(error) if error.is_corruption() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}
