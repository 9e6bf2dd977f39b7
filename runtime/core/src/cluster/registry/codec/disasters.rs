//! The bytes of what cluster version 8 adds to the registry: the commands of restores and recoveries.

use super::{
    CodecError, id, layouts, nodes, placement_from_proto, placement_to_proto, proto, raw_nodes,
    stored_from_proto, stored_to_proto,
};
use crate::cluster::registry::{KnownTopics, Recovery, Restoration};
use crate::ids::{GroupId, NodeId};

pub(super) fn restoration_to_proto(it: &Restoration) -> proto::Restore {
    proto::Restore {
        group: it.group.get(),
        name: it.name.clone(),
        placement: Some(placement_to_proto(&it.placement)),
        layout: layouts::layout_to_proto(&it.layout),
        topic: it.topic.as_ref().map(layouts::topic_to_proto),
        generation: it.generation,
        running: raw_nodes(&it.running),
        is_placed_anew: it.is_placed_anew,
        replaced_epoch: it.replaced_epoch,
        settings: it
            .settings
            .clone()
            .into_iter()
            .map(|(key, value)| proto::Setting { key, value })
            .collect(),
    }
}

pub(super) fn restoration_from_proto(raw: proto::Restore) -> Result<Restoration, CodecError> {
    Ok(Restoration {
        group: GroupId::new(raw.group),
        name: raw.name,
        placement: placement_from_proto(raw.placement)?,
        layout: layouts::layout_from_proto(raw.layout.unwrap_or_default())?,
        topic: raw.topic.map(layouts::topic_from_proto).transpose()?,
        generation: raw.generation,
        running: nodes(raw.running)?,
        is_placed_anew: raw.is_placed_anew,
        replaced_epoch: raw.replaced_epoch,
        settings: raw.settings.into_iter().map(|it| (it.key, it.value)).collect(),
    })
}

pub(super) fn recovery_to_proto(it: &Recovery) -> proto::Recover {
    let place = |node: &NodeId, address: &str, data: &u64| proto::Place {
        node: node.get(),
        address: address.to_owned(),
        has_registry: false,
        data: *data,
    };
    proto::Recover {
        dead: it.dead.iter().map(|(node, data)| place(node, "", data)).collect(),
        lost: it.lost.iter().map(|group| group.get()).collect(),
        survivors: it.survivors.iter().map(|(node, (at, data))| place(node, at, data)).collect(),
        held: it.held.iter().map(stored_to_proto).collect(),
        topics: it.topics.as_ref().map(|known| proto::KnownTopics {
            revision: known.revision,
            ids: known.ids.iter().copied().map(layouts::topic_id_to_proto).collect(),
            latest: known.latest.iter().map(layouts::topic_to_proto).collect(),
        }),
        time_ms: it.time_ms,
    }
}

pub(super) fn recovery_from_proto(raw: proto::Recover) -> Result<Recovery, CodecError> {
    let dead = |it: proto::Place| Ok((id(it.node, NodeId::new)?, it.data));
    let survivor = |it: proto::Place| Ok((id(it.node, NodeId::new)?, (it.address, it.data)));
    Ok(Recovery {
        dead: raw.dead.into_iter().map(dead).collect::<Result<_, CodecError>>()?,
        lost: raw.lost.into_iter().map(|it| id(it, GroupId::new)).collect::<Result<_, _>>()?,
        survivors: raw.survivors.into_iter().map(survivor).collect::<Result<_, CodecError>>()?,
        held: raw.held.into_iter().map(stored_from_proto).collect::<Result<_, _>>()?,
        topics: raw.topics.map(known_topics_from_proto).transpose()?,
        time_ms: raw.time_ms,
    })
}

fn known_topics_from_proto(raw: proto::KnownTopics) -> Result<KnownTopics, CodecError> {
    Ok(KnownTopics {
        revision: raw.revision,
        ids: raw.ids.iter().map(|it| layouts::topic_id_from_proto(it)).collect::<Result<_, _>>()?,
        latest: raw.latest.into_iter().map(layouts::topic_from_proto).collect::<Result<_, _>>()?,
    })
}
