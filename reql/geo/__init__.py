"""Geospatial support: GeoJSON, spherical geometry, geodesics and geospatial indexes.

    geometry      building and parsing GeoJSON            shapes          spherical shapes and predicates (S2)
    geodesy       distances, circles and units            karney          geodesics on an ellipsoid
    arcs          unrolled series of the inverse problem  vectorized      distances with numpy
    clip          clipping lines against polygons         edges           the nearest point on a polyline
    simple_rings  simple polygons without S2              batch_distance  distances for generated row code
    index         index keys from S2 cell coverings

Invariant: results agree with RethinkDB's to the last digit that it prints.
"""
