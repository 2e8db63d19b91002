//! `/v1/graph-layouts`: left-to-right layout of a small directed graph. The response is geometry,
//! never markup.

use super::error::{ApiError, Reply};
use super::input::{JsonBody, Session};
use crate::tenants::Resource;
use axum::Json;
use layout::core::base::Orientation;
use layout::core::format::{ClipHandle, RenderBackend};
use layout::core::geometry::Point;
use layout::core::style::StyleAttr;
use layout::std_shapes::shapes::{Arrow, Element, ShapeKind};
use layout::topo::layout::VisualGraph;
use serde::{Deserialize, Serialize};
use shards::share::Limit;
use std::sync::OnceLock;
use utoipa::ToSchema;
use wire::Code;

const NODES_MAX: usize = 50;
const EDGES_MAX: usize = 100;

/// Crossing reduction is too slow for more edges.
const OPTIMIZED_EDGES_MAX: usize = 30;

const LABEL_CHARS_MAX: usize = 64;
const CHAR_WIDTH: usize = 8;
const NODE_HEIGHT: f64 = 52.0;

/// Layouts that run at a time.
const LAYOUTS: Limit = Limit::per_tenant(1);
static RUNNING: OnceLock<Resource> = OnceLock::new();

/// A directed graph. Labels have at most 64 characters.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LayoutRequest {
    /// The label of each node.
    #[schema(min_items = 1, max_items = 50)]
    nodes: Vec<String>,
    #[schema(max_items = 100)]
    edges: Vec<LayoutEdge>,
}

/// An edge between two indexes of `nodes`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LayoutEdge {
    from: usize,
    to: usize,
    label: String,
}

/// Positions in pixels, for characters that are 8 pixels wide.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Layout {
    /// `[x, y, width, height]` of each node, in the order of the request.
    nodes: Vec<[f64; 4]>,
    /// Each edge as a cubic Bézier spline from its source: a start point, then two control points
    /// and an end point per segment.
    edges: Vec<Vec<[f64; 2]>>,
    labels: Vec<LayoutLabel>,
}

/// An edge label and its center.
#[derive(Serialize, ToSchema)]
struct LayoutLabel {
    text: String,
    x: f64,
    y: f64,
}

/// Lay out a directed graph, such as a state machine. Any authenticated user may call it.
#[utoipa::path(
    post, path = "/v1/graph-layouts", tag = "operators", request_body = LayoutRequest,
    responses((status = 200, description = "The geometry.", body = Layout))
)]
pub(super) async fn compute(
    Session { pool, caller }: Session,
    JsonBody(graph): JsonBody<LayoutRequest>,
) -> Reply<Layout> {
    if let Some(error) = pool
        .ask(&caller, &["PING"])
        .await
        .err()
        .filter(|error| error.server_code() != Code::NoPerm)
    {
        return Err(error.into());
    }
    graph.validate()?;
    let running = RUNNING.get_or_init(|| pool.tenants().resource("graph-layouts", LAYOUTS));
    let permit = running.take(&pool.tenants().of(&caller), 1).await;
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        graph.place()
    });
    task.await.map(Json).map_err(|_| ApiError::internal())
}

impl LayoutRequest {
    fn validate(&self) -> Result<(), ApiError> {
        if !(1..=NODES_MAX).contains(&self.nodes.len()) || self.edges.len() > EDGES_MAX {
            return Err(ApiError::malformed(format!(
                "a graph must have 1 to {NODES_MAX} nodes and at most {EDGES_MAX} edges"
            )));
        }
        if self
            .edges
            .iter()
            .any(|edge| edge.from.max(edge.to) >= self.nodes.len())
        {
            return Err(ApiError::malformed(
                "edges: `from` and `to` must be indexes of `nodes`",
            ));
        }
        if self
            .nodes
            .iter()
            .chain(self.edges.iter().map(|edge| &edge.label))
            .any(|label| label.chars().count() > LABEL_CHARS_MAX)
        {
            return Err(ApiError::malformed(format!(
                "a label may have at most {LABEL_CHARS_MAX} characters"
            )));
        }
        Ok(())
    }

    fn place(&self) -> Layout {
        let mut graph = VisualGraph::new(Orientation::LeftToRight);
        let style = || StyleAttr {
            font_size: CHAR_WIDTH,
            ..StyleAttr::simple()
        };
        let node = |label: &String| {
            let size = Point::new(
                ((label.chars().count().max(8) + 3) * CHAR_WIDTH) as f64,
                NODE_HEIGHT,
            );
            // As in the crate's DOT builder, an element's orientation is the opposite of its
            // graph's.
            graph.add_node(Element::create(
                ShapeKind::new_box(""),
                style(),
                Orientation::TopToBottom,
                size,
            ))
        };
        let nodes: Vec<_> = self.nodes.iter().map(node).collect();
        for edge in &self.edges {
            graph.add_edge(
                Arrow {
                    look: style(),
                    ..Arrow::simple(&edge.label)
                },
                nodes[edge.from],
                nodes[edge.to],
            );
        }
        let mut layout = Layout::default();
        graph.do_it(
            false,
            self.edges.len() > OPTIMIZED_EDGES_MAX,
            false,
            &mut layout,
        );
        layout
    }
}

impl RenderBackend for Layout {
    fn draw_rect(
        &mut self,
        at: Point,
        size: Point,
        _: &StyleAttr,
        _: Option<String>,
        _: Option<ClipHandle>,
    ) {
        self.nodes.push([at.x, at.y, size.x, size.y]);
    }

    fn draw_text(&mut self, at: Point, text: &str, _: &StyleAttr) {
        if !text.is_empty() {
            self.labels.push(LayoutLabel {
                text: text.to_owned(),
                x: at.x,
                y: at.y,
            });
        }
    }

    /// `path` has the start and its control point, then a control point and an end per segment.
    /// Joints are smooth.
    fn draw_arrow(
        &mut self,
        path: &[(Point, Point)],
        _: bool,
        (is_reversed, _): (bool, bool),
        _: &StyleAttr,
        _: Option<String>,
        _: &str,
    ) {
        let mut points = Vec::new();
        for (index, (first, second)) in path.iter().enumerate() {
            points.extend([[first.x, first.y], [second.x, second.y]]);
            if index > 0 && index + 1 < path.len() {
                points.push([2.0 * second.x - first.x, 2.0 * second.y - first.y]);
            }
        }
        if is_reversed {
            points.reverse();
        }
        self.edges.push(points);
    }

    // Boxes and arrows use none of these.
    fn draw_line(&mut self, _: Point, _: Point, _: &StyleAttr, _: Option<String>) {}

    fn draw_circle(&mut self, _: Point, _: Point, _: &StyleAttr, _: Option<String>) {}

    fn create_clip(&mut self, _: Point, _: Point, _: usize) -> ClipHandle {
        0
    }
}
