
0
.
front *s10:g2@JstalePXbw1jg1p