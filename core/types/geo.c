#include "geo.h"

#include "exact_sine.h"

#include <math.h>

#define EARTH_RADIUS 6372797.560856
#define MAP_EDGE     20037726.37 /* metres from its middle */

enum { STEPS = 26 };

/* ---- squares: a place on each of two axes, and how often these were halved */

struct square {
    uint64_t x, y; /* along the longitude, the latitude */
    unsigned steps;
};

struct range {
    double min, max;
};

static const struct range longitudes = {-LN_GEO_LONGITUDE, LN_GEO_LONGITUDE};
static const struct range latitudes = {-LN_GEO_LATITUDE, LN_GEO_LATITUDE};

/* The low 32 bits, with a zero bit after each. */
static uint64_t spread(uint64_t n) {
    n &= UINT64_C(0xffffffff);
    n = (n | n << 16) & UINT64_C(0x0000ffff0000ffff);
    n = (n | n << 8) & UINT64_C(0x00ff00ff00ff00ff);
    n = (n | n << 4) & UINT64_C(0x0f0f0f0f0f0f0f0f);
    n = (n | n << 2) & UINT64_C(0x3333333333333333);
    return (n | n << 1) & UINT64_C(0x5555555555555555);
}

static uint64_t gather(uint64_t n) {
    n &= UINT64_C(0x5555555555555555);
    n = (n | n >> 1) & UINT64_C(0x3333333333333333);
    n = (n | n >> 2) & UINT64_C(0x0f0f0f0f0f0f0f0f);
    n = (n | n >> 4) & UINT64_C(0x00ff00ff00ff00ff);
    n = (n | n >> 8) & UINT64_C(0x0000ffff0000ffff);
    return (n | n >> 16) & UINT64_C(0xffffffff);
}

static uint64_t bits_of(struct square s) {
    return spread(s.y) | spread(s.x) << 1;
}

static uint64_t place(struct range r, double value, unsigned steps) {
    return (uint64_t)((value - r.min) / (r.max - r.min) * (double)(UINT64_C(1) << steps));
}

static struct square square_at(struct ln_geo_point p, struct range lat, unsigned steps) {
    return (struct square){place(longitudes, p.longitude, steps), place(lat, p.latitude, steps),
                           steps};
}

static struct range side(struct range r, uint64_t at, unsigned steps) {
    double scale = r.max - r.min, count = (double)(UINT64_C(1) << steps);
    return (struct range){r.min + (double)at / count * scale,
                          r.min + (double)(at + 1) / count * scale};
}

static double middle(struct range r, uint64_t at) {
    struct range s = side(r, at, STEPS);
    return fmax(fmin((s.min + s.max) / 2, r.max), r.min);
}

uint64_t ln_geo_encode(struct ln_geo_point point) {
    return bits_of(square_at(point, latitudes, STEPS));
}

/* Scores that are no places have the bits that a PC makes of them. */
static uint64_t bits_in(double score) {
    if (score >= 0x1p63)
        return score < 0x1p64 ? (uint64_t)score : 0;
    return score >= -0x1p63 ? (uint64_t)(int64_t)score : UINT64_C(1) << 63;
}

struct ln_geo_point ln_geo_decode(double score) {
    uint64_t bits = bits_in(score);
    return (struct ln_geo_point){middle(longitudes, gather(bits >> 1)),
                                 middle(latitudes, gather(bits))};
}

/* Its latitudes go to the poles; the last character would need three bits more than there are. */
void ln_geo_hash(double score, char text[LN_GEO_HASH]) {
    const struct range whole = {-90, 90};
    uint64_t bits = bits_of(square_at(ln_geo_decode(score), whole, STEPS));
    for (int i = 0; i < LN_GEO_HASH - 1; i++)
        text[i] = "0123456789bcdefghjkmnpqrstuvwxyz"[bits >> (47 - 5 * i) & 31];
    text[LN_GEO_HASH - 1] = '0';
}

/* ---- distances: the haversine formula */

static double radians(double degrees) {
    return degrees * (M_PI / 180);
}

static double degrees(double radians) {
    return radians / (M_PI / 180);
}

double ln_geo_distance(struct ln_geo_point a, struct ln_geo_point b, bool exact) {
    double (*sine)(double) = exact ? ln_exact_sin : sin;
    double (*cosine)(double) = exact ? ln_exact_cos : cos;
    double (*arc)(double) = exact ? ln_exact_asin : asin;
    double lat_a = radians(a.latitude), lat_b = radians(b.latitude);
    double u = sine((lat_b - lat_a) / 2);
    double v = sine((radians(b.longitude) - radians(a.longitude)) / 2);
    double square = u * u + cosine(lat_a) * cosine(lat_b) * v * v;
    return 2 * EARTH_RADIUS * arc(fmin(sqrt(square), 1));
}

bool ln_geo_within(const struct ln_geo_shape *shape, struct ln_geo_point point, double *distance) {
    struct ln_geo_point center = shape->center;
    double apart = radians(fabs(center.latitude - point.latitude)) * EARTH_RADIUS;
    if (apart > shape->height * 1.000001 + 1) /* clearly out: most are, and it takes no sines */
        return false;
    if (!shape->circle) {
        struct ln_geo_point beside = {center.longitude, point.latitude};
        struct ln_geo_point below = {point.longitude, center.latitude};
        if (ln_geo_distance(point, beside, shape->exact) > shape->width / 2 ||
            ln_geo_distance(point, below, shape->exact) > shape->height / 2)
            return false;
    }
    *distance = ln_geo_distance(center, point, shape->exact);
    return !shape->circle || *distance <= shape->width;
}

/* ---- areas: chosen as Redis 7.0 chooses them, because that decides the order of unsorted results.
 * See share/dev/debian/copyright. */

/* Squares that are about as large as the radius; near the poles they are narrower. */
static unsigned steps_for(double radius, double latitude) {
    int steps = -1;
    if (radius == 0)
        return STEPS;
    while (radius < MAP_EDGE) {
        radius *= 2;
        steps++;
    }
    steps -= (fabs(latitude) > 66) + (fabs(latitude) > 80);
    return steps < 1 ? 1 : steps > STEPS ? STEPS : (unsigned)steps;
}

struct bounds {
    struct range longitude, latitude;
};

static struct bounds bounds_of(const struct ln_geo_shape *shape) {
    struct ln_geo_point c = shape->center;
    double (*cosine)(double) = shape->exact ? ln_exact_cos : cos;
    double width = shape->circle ? shape->width : shape->width / 2;
    double height = shape->circle ? shape->height : shape->height / 2;
    double up = degrees(height / EARTH_RADIUS);
    double widest = c.latitude < 0 ? c.latitude - up : c.latitude + up;
    double across = degrees(width / EARTH_RADIUS / cosine(radians(widest)));
    return (struct bounds){{c.longitude - across, c.longitude + across},
                           {c.latitude - up, c.latitude + up}};
}

/* A neighbour; the map goes on at its other side. */
static struct square beside(struct square s, int x, int y) {
    uint64_t mask = (UINT64_C(1) << s.steps) - 1;
    s.x = x ? (s.x + (uint64_t)(int64_t)x) & mask : s.x;
    s.y = y ? (s.y + (uint64_t)(int64_t)y) & mask : s.y;
    return s;
}

/* Whether a square and those around it leave something out. */
static bool is_short(struct square s, const struct bounds *b) {
    return side(latitudes, beside(s, 0, 1).y, s.steps).max < b->latitude.max ||
           side(latitudes, beside(s, 0, -1).y, s.steps).min > b->latitude.min ||
           side(longitudes, beside(s, 1, 0).x, s.steps).max < b->longitude.max ||
           side(longitudes, beside(s, -1, 0).x, s.steps).min > b->longitude.min;
}

size_t ln_geo_areas(const struct ln_geo_shape *shape, struct ln_geo_area areas[LN_GEO_AREAS]) {
    static const struct {
        int x, y;
    } around[LN_GEO_AREAS] = {{0, 0}, {0, 1},  {0, -1}, {1, 0},  {-1, 0},
                              {1, 1}, {-1, 1}, {1, -1}, {-1, -1}};
    double radius =
        shape->circle
            ? shape->width
            : sqrt(shape->width / 2 * (shape->width / 2) + shape->height / 2 * (shape->height / 2));
    unsigned steps = steps_for(radius, shape->center.latitude);
    struct square s = square_at(shape->center, latitudes, steps);
    struct bounds b = {longitudes, latitudes};
    if (steps > 1) {
        b = bounds_of(shape);
        if (is_short(s, &b))
            s = square_at(shape->center, latitudes, --steps);
    }
    struct range x = side(longitudes, s.x, steps), y = side(latitudes, s.y, steps);
    size_t count = 0, last = 0;
    uint64_t seen[LN_GEO_AREAS];
    for (size_t i = 0; i < LN_GEO_AREAS; i++) {
        int dx = around[i].x, dy = around[i].y;
        if (steps > 1 &&
            ((dy < 0 && y.min < b.latitude.min) || (dy > 0 && y.max > b.latitude.max) ||
             (dx < 0 && x.min < b.longitude.min) || (dx > 0 && x.max > b.longitude.max)))
            continue; /* the square itself has all on that side */
        uint64_t bits = bits_of(beside(s, dx, dy));
        if (last > 0 && bits == seen[last]) /* on a large part of the map they meet behind it */
            continue;
        seen[i] = bits;
        last = i;
        unsigned shift = 2 * (STEPS - steps);
        areas[count++] =
            (struct ln_geo_area){(double)(bits << shift), (double)((bits + 1) << shift)};
    }
    return count;
}
